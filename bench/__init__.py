"""Benchmarks of ledgermq, and of the programs with which the documentation compares it."""
