"""The room on the disks, and the decisions that follow from it."""
