"""Asks the leaders who holds their disks; docs/retention.md has the rules."""

import asyncio
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgermq.remoting.bodies.health import EVERY_GROUP, GroupReports, Holder, HolderList
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.headers.client import GroupReportsRequest
from ledgermq.remoting.names import CHECK_MAX_TIME_TOPIC, DLQ_PREFIX

from .session import Session

_PAUSE_S: Final = 0.1


class HolderKind(StrEnum):
    """Why messages are held."""

    GROUP = "group"
    DEAD_LETTERS = "dead_letters"
    TRANSACTIONS = "transactions"
    UNREAD_TOPIC = "unread_topic"


class Gap(StrEnum):
    """Why the table lacks the holders of a broker group."""

    ABSENT = "absent"
    OLD = "old"
    MEASURING = "measuring"


_GAP_TEXTS: Final = {
    Gap.ABSENT: "the broker group {} cannot be reached",
    Gap.OLD: "the leader of {} cannot list its holders, because it is ledgermq 0.10.0 or older,"
    " or RocketMQ",
    Gap.MEASURING: "the leader of {} is still measuring its unread messages",
}


class Holders(NamedTuple):
    """The holders of all broker groups, the largest first.

    Attributes:
        rows: their sums; a topic has the least headroom of its broker groups.
        omitted: see `HolderList`; a holder counts at each broker group.
        gaps: by name, the broker groups that the rows lack.
    """

    rows: list[Holder]
    omitted: int
    gaps: dict[str, Gap]

    @property
    def problem(self) -> str:
        """The gaps in words; "" without any."""
        return "; ".join(_GAP_TEXTS[gap].format(name) for name, gap in self.gaps.items())


def kind_of(row: Holder) -> HolderKind:
    """Return why the messages of a row are held."""
    if row.group:
        return HolderKind.GROUP
    if row.topic.startswith(DLQ_PREFIX):
        return HolderKind.DEAD_LETTERS
    is_abandoned = row.topic == CHECK_MAX_TIME_TOPIC
    return HolderKind.TRANSACTIONS if is_abandoned else HolderKind.UNREAD_TOPIC


async def holders(
    session: Session, group: str = EVERY_GROUP, topic: str | None = None, *, attempts: int = 1
) -> Holders:
    """Return all holders, or those of a group or a topic; ask a measuring leader so many times."""
    header = GroupReportsRequest(group=group, topic=topic, lists_holders=True)
    lists = await session.at_leaders(partial(_ask, header=header, attempts=attempts))
    info = await session.cluster_info()
    known = sorted({*info.broker_addr_table, *(info.lmq_absent or ())})
    gaps = {name: Gap.ABSENT for name in known if name not in lists}
    sums, least, omitted = dict[tuple[str, str], Holder](), dict[str, int](), 0
    for name, found in lists.items():
        if isinstance(found, Gap):
            gaps[name] = found
            continue
        omitted += found.omitted
        for row in found.rows:
            total = sums.setdefault((row.group, row.topic), replace(row, messages=0, size=0))
            total.messages, total.size = total.messages + row.messages, total.size + row.size
            if row.headroom >= 0:
                least[row.topic] = min(row.headroom, least.get(row.topic, row.headroom))
    rows = [replace(row, headroom=least.get(row.topic, -1)) for row in sums.values()]
    return Holders(sorted(rows, key=lambda row: (-row.size, row.topic, row.group)), omitted, gaps)


async def _ask(
    session: Session, address: str, header: GroupReportsRequest, attempts: int
) -> HolderList | Gap:
    code, unsupported = RequestCode.GET_GROUP_REPORTS, ResponseCode.REQUEST_CODE_NOT_SUPPORTED
    for attempt in range(attempts):
        await asyncio.sleep(_PAUSE_S if attempt else 0)
        found = await session.find(address, code, GroupReports, header, unsupported)
        if found is None or found.holders is None:
            return Gap.OLD
        if not found.holders.is_measuring:
            return found.holders
    return Gap.MEASURING
