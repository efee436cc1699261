"""Breaks a group of real brokers in many ways while programs use it: `ledgermq chaos`.

`command` is the command line, and `plan` its settings. `running` runs the user's program on a
temporary cluster, `catalogue` injects the faults, `auditing` measures the program's traffic, and
`ledgermq.tooling.report` gives the verdict. ledgermq's own chaos tests use the same modules:
docs/internals/testing.md.
"""
