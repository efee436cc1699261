"""Runs, forwards or holds the requests that only a leader may serve."""
