"""Every small history of a change of members and its faults, on the real Raft core."""
