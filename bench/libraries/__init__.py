"""Compares the Raft library `ledgermq.dledger` with hashicorp/raft and PySyncObj."""
