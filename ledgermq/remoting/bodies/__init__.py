"""Request and reply bodies, one class each, grouped by feature.

Source: upstream/remoting.md §5 and §6.
"""
