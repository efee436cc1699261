"""Tests that start brokers or name servers in this process, or run a short program."""
