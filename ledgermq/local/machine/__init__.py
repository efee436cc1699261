"""The ports and temporary folders of this machine, whichever cluster they belong to."""
