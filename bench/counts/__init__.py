"""Counts the instructions that a message costs; the machine's load does not change the figures.

A name server, three brokers with SYNC_FLUSH, mqproxy and the clients run in one thread, each on an
event loop of its own, in lock step, with real loopback sockets and real files. The clock is
virtual, so all batches have the same sizes in each run. One run counts instructions with
callgrind, and another one the bytecodes of each function. The counts omit the kernel, the garbage
collector and switches of threads, and the loops are asyncio's, not uvloop's.
"""

# The processes that a count distinguishes; shim.c has a function for each.
ROLES = "leader", "followers", "proxy", "client", "other"
