"""The whole suite as a table of jobs; docs/internals/testing.md, "Jobs"."""
