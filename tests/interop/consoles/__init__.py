"""Tests with the calls that the web consoles of RocketMQ make."""
