"""Masters and slaves: RocketMQ's replication of a standalone commitlog."""
