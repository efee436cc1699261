"""SQL92 filters of subscriptions. No I/O."""
