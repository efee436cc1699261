"""`ledgermq move`: migrates a running Java cluster to ledgermq, and back."""
