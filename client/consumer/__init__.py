"""Consumers. The public classes and their common requests are here; each folder has one job."""
