"""gRPC calls over HTTP/2, without knowledge of the messages in them."""
