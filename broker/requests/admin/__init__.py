"""Requests of operators: topics, consumer groups, queries, and the broker itself."""
