"""`ledgermq drill`: the checked load through one failover of any cluster, with a verdict."""
