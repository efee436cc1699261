"""The processes, ports and servers of this machine, whichever cluster they belong to."""
