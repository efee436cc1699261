"""What the commands for a local cluster (`local`) and for a deployed one (`deploy`) share.

`load` sends checked messages, and `report` turns the record of a run into a verdict and a page.
`processes`, `servers` and `ready` look at the servers of this machine, however they were started.
"""
