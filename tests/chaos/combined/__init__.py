"""Seeded operations of all features on real processes, under keyed load; see `run.py`."""
