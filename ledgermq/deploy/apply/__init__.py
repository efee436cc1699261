"""`ledgermq apply`: makes the machines match the folder of `init`, over ssh."""
