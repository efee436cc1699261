"""The record of a run, its interpretation, and the report."""
