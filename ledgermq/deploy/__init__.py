"""The commands for a deployed cluster: `ledgermq init`, `join` and `drill`.

`plan` has the machines and secrets, and `confs` turns them into files. `init` puts those into a
`bundle` for each machine, and `join` installs one as a `service`. `drill` tests a failover.
"""
