"""What the leader keeps for sends: their checks, appends, responses and recent keys."""
