"""The relay: classic clients use it as their name server and as each broker group's leader.

Start with `session.py`. The reasons for the design are in docs/adr/0014-the-relay.md.
"""
