"""`ledgermq init` and `ledgermq join`: a secured cluster on three or five machines.

`plan` has the machines and secrets, and `confs` turns them into files. `init` puts those into a
`bundle` for each machine, and `join` installs one as a `service`.
"""
