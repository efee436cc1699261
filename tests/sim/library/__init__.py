"""Real `Node`s with concurrent callers in the simulated world; a seed determines a run."""
