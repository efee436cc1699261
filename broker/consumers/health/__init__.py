"""Finds the state of each consumer group, and the causes of its problems."""
