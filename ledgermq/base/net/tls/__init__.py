"""TLS of servers and clients."""
