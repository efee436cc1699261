"""Leases messages: pops, renewals and settlements."""
