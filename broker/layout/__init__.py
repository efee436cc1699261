"""Layout changes of topics, and the consumer groups that wait at their cuts."""
