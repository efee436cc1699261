"""The engine that keeps a broker's messages in a plain commitlog."""
