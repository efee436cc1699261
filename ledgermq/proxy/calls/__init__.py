"""The calls of gRPC clients: each function takes a request and returns its answer."""
