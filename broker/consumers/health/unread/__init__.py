"""Finds the unread messages and their holders, and reports the removal of any."""
