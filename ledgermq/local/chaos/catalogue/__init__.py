"""The named faults of a run, and the nemesis, which draws and injects them."""
