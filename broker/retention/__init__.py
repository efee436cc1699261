"""Decides what stays on a broker's disk; see docs/internals/architecture.md, "Retention".

- `room/`: measures the disks. `policy.py` decides, and `admission.py` says which appends they take.
- `parcels/`: stores and reads the unread messages of removed log files.
- `cleaning/`: carries those messages to the end of the log, and removes the files.
"""
