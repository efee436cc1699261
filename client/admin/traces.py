"""Reads what clients with tracing have reported about a message."""

from collections.abc import Iterable
from typing import NamedTuple

from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import TRACE_TOPIC

from .key_queries import query_key
from .session import Session, TopicMissingError


class Report(NamedTuple):
    """What a client has reported about a message: that it sent it, or that it consumed it."""

    sent: bool
    group: str
    host: str
    at_ms: int
    took_ms: int
    succeeded: bool


async def reports(session: Session, msg_id: str) -> list[Report]:
    """Return the available reports about a message; clients with tracing send them."""
    try:
        found = (await query_key(session, TRACE_TOPIC, msg_id, 64)).messages
    except TopicMissingError:
        return []
    return sorted(
        (report for message in found for report in read_reports(message, msg_id)),
        key=lambda report: report.at_ms,
    )


def read_reports(message: MessageExt, msg_id: str) -> Iterable[Report]:
    """Read the records of a trace message, whose fields end with control characters."""
    host = message.born_host.rpartition(":")[0]
    for record in message.body.decode(errors="replace").split("\x02"):
        fields = record.split("\x01")
        if fields[0] == "Pub" and len(fields) > 12 and fields[5] == msg_id:
            succeeded = fields[12 + (len(fields) > 13)] == "true"
            yield Report(True, fields[3], host, _int(fields[1]), _int(fields[10]), succeeded)
        elif fields[0] == "SubAfter" and len(fields) > 8 and fields[2] == msg_id:
            succeeded = fields[4] == "true"
            yield Report(False, fields[8], host, _int(fields[7]), _int(fields[3]), succeeded)


def _int(text: str) -> int:
    return int(text) if text.isascii() and text.isdecimal() else 0
