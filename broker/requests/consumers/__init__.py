"""Clients, their shares of the queues, and their offsets."""
