"""The engine that keeps a broker's messages in a standalone commitlog."""
