"""Breaks a group of real brokers in many ways while programs use it: `ledgermq chaos`.

`field` is the group, with a proxy of toxiproxy on every link; `faults` and `faults_network` have
the catalogue of faults, and `nemesis` injects them. `record` notes what happens; `figures`,
`timeline` and `report` show it. `program` runs a user's program meanwhile, and `command` is the
command line. For that program, `faults_program` and `redelivery` have further faults; `watch`,
`audit`, `backlog` and `duplicates` measure its `traffic`; `findings` and `verdict` interpret the
result, and `shrink` narrows a failure down. A `service` adds `workers` and `faults_service`, which
`aim` with `acks`; `traces` and `situations` say what they tested, and `suspects` names the bug.
ledgermq's own chaos tests use the same modules: docs/internals/testing.md.
"""
