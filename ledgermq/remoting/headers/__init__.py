"""Request and reply headers, one class each, grouped by feature.

Source: upstream/remoting.md §5 and §6.
"""
