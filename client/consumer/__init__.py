"""Consumers: group membership, pulls and pops, offsets, retries."""
