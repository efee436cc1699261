"""Simulation of whole groups of real replicas; a seed always gives the same run.

`python -m tests.sim.group --help` runs seeds; `docs/internals/testing.md` explains the output.

- `run`: the phases of a run, with faults and then without; `run_settings`: what the seed decides
- `group`, `member`: the replicas and their processes
- `work`: operations of clients and operators
- `broker`: the whole broker around a replica, in the runs with clients
- `traffic`, `producer`, `consumer`, `client`, `subscriptions`: those clients and their requests
- `deliveries`: what their consumers must receive, and must not
- `nemesis`, `faults*`: the injected faults; `lone_faults`: two more, after the recovery
- `watch`: wrappers that show every step of a replica to the rules
- `rules`, `promises`, `truth`: what must hold; `knowledge`: what each store must contain
- `marks`, `observe`: rare situations that runs must contain
- `report`: the sums over all seeds
"""
