"""`mqproxy`: serves the gRPC clients of RocketMQ 5 by sending remoting requests to the brokers."""
