"""Parcels: messages of a hidden topic that carry the unread records of removed log files."""
