"""Connections to brokers and name servers: TLS, signatures, sharing between clients."""
