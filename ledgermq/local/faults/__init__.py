"""The faults of a local cluster. The commands, the dashboard, the fixtures and `chaos` use them.

`signals` pauses and slows processes, and `network` cuts and slows links. `proxying` adds the
proxies for that, and `targets` finds the node for a word such as "leader". `Cluster.kill` kills.
"""
