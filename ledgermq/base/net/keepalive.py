"""Socket options that make the kernel detect a dead process or an unreachable host."""

import socket
import struct
from contextlib import suppress
from typing import Final

# Pause between two keepalive probes of an idle connection.
_PROBE_INTERVAL_S: Final = 1
# Linux's struct tcp_info: tcpi_probes, tcpi_unacked, tcpi_last_ack_recv and tcpi_notsent_bytes.
_TCP_INFO: Final = struct.Struct("=3xB4x16xI28xI84xI")
# What options of a closed socket raise; uvloop raises ValueError.
_CLOSED: Final = (OSError, ValueError)


def enable_keepalive(
    opened: socket.socket | None, limit_ms: int, idle_s: int | None = None
) -> None:
    """Have the kernel close a connection after `limit_ms` without a TCP acknowledgement.

    This covers unacknowledged data and idle connections, which are probed after `idle_s`, by
    default half of the limit.
    Systems other than Linux use their own configured times.
    """
    if opened is None:
        return
    with suppress(*_CLOSED):  # which the reader will notice
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)
            idle_s = idle_s or max(limit_ms // 2000, 1)
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_s)
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _PROBE_INTERVAL_S)


def unacknowledged_ms(opened: socket.socket | None) -> int | None:
    """Return the age of the last acknowledgement while the other host owes one.

    0: it owes none, but has no room for further bytes. None: it has acknowledged everything, or the
    system does not tell (only Linux does).
    """
    if opened is None or not hasattr(socket, "TCP_INFO"):
        return None
    try:
        info = opened.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        fields: tuple[int, int, int, int] = _TCP_INFO.unpack(info)
    except (*_CLOSED, struct.error):  # or another system's format
        return None
    probes, unacknowledged, ack_age_ms, unsent = fields
    # While a program does not read, its kernel answers one probe in 500 ms. The pauses between the
    # probes double, so at most one stays unanswered.
    if unacknowledged or probes > (1 if unsent else 0):
        return ack_age_ms
    return 0 if unsent else None


def reset_when_killed(opened: socket.socket | None, *, enabled: bool) -> None:
    """Have the kernel reset the connection of a killed process instead of closing it regularly.

    After a regular close, Java's client 4.9 waits for the answers that it still expects until each
    of them times out: 3 s for a send, 30 s for a pull. Disable it before closing, because a reset
    drops bytes that are not delivered yet.
    """
    if opened is not None:
        with suppress(*_CLOSED):
            linger = struct.pack("ii", enabled, 0)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
