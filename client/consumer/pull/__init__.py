"""Reads queues as a member of a group: assignments, locks, offsets and retries."""
