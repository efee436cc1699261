"""Users and rules: their requests, their changes, and their exchange between brokers."""
