"""Hands pulled or popped messages to the application: order, batches, timeouts and shutdown."""
