"""The gRPC clients, and the connections to the brokers that carry their requests."""
