"""Request and reply headers, one class each, grouped by feature. No I/O.

Source: docs/internals/upstream/remoting.md §5 and §6.
"""
