"""Addresses, sockets and TLS."""
