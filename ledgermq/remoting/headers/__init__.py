"""Request and reply headers, one class each, grouped by feature.

Source: docs/reference/remoting.md §5 and §6.
"""
