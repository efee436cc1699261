"""Generated ordinary use, compared with the last release; docs/internals/testing.md, "Stories"."""
