"""What every server process needs besides the protocol: its files, logs, ports and metrics."""
