"""Finds the processes that use a port."""

from contextlib import suppress

from .printable import printable


def users_of(port: int) -> str:
    """Describe the processes that listen on the port, else those with another socket on it."""
    import psutil  # noqa: PLC0415 (a server needs it only if its start fails)

    listeners: list[str] = []
    others: list[str] = []
    # On macOS, only root may list the sockets of all processes in one call.
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):  # another user's process, or one that has ended
            process = psutil.Process(pid)
            sockets = process.net_connections("tcp")
            if states := {s.status for s in sockets if s.laddr and s.laddr.port == port}:
                command = printable(" ".join(process.cmdline()).strip()) or "command unknown"
                found = listeners if psutil.CONN_LISTEN in states else others
                found.append(f"pid {pid} ({command})")
    return ", ".join(listeners or others) or (
        f"another user's process (sudo lsof -i :{port} names it)"
    )
