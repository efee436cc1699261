"""Accounts, signatures and permissions, as RocketMQ 4.9 has them in plain_acl.yml."""
