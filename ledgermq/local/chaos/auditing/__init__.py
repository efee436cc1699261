"""Measures the traffic of a program from what the brokers have stored."""
