"""What all other packages build on; it knows nothing of RocketMQ's protocol."""
