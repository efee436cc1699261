"""`ledgermq move`: from a running Java cluster to ledgermq, and back."""
