"""The pure parts of `Node`."""
