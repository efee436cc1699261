"""The gRPC endpoint for the clients of RocketMQ 5; it uses brokers as their other clients do."""
