"""Offline tools for the store of a broker: backup, restore, import and export."""
