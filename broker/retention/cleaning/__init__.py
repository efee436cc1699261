"""Carries out the policy: carries unread messages, and removes log files."""
