"""Changes of users, and their exchange between brokers."""
