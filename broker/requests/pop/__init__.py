"""Pops and their acknowledgements."""
