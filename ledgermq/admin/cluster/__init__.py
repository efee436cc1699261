"""The state of a cluster as the tools read it, and the decisions that follow from it."""
