"""`mqadmin fencedMessages`, `unfenceStore` and `chooseSide`: stores that were replaced.

Upstream has no such commands.
"""

import asyncio
import os
from collections.abc import Sequence
from pathlib import Path

import click

from ledgermq.admin import output
from ledgermq.admin.command import JSON_OPTION, Command, CommonOptions, reported_errors, subcommand
from ledgermq.admin.options import BROKER_NAME, CONFIG_FILE
from ledgermq.admin.restore.copies import send_request
from ledgermq.base.checksum import crc32
from ledgermq.base.clock import wall_ms
from ledgermq.base.tasks import gather
from ledgermq.broker.archive.restore_points import time_text
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.config.load import load_config
from ledgermq.broker.store_tools.backup import stopped, unfence
from ledgermq.broker.store_tools.log_files import LogFiles
from ledgermq.broker.store_tools.owner import become_owner
from ledgermq.broker.store_tools.sent_messages import SentMessage, records_of, sent_messages
from ledgermq.client.admin import name_servers
from ledgermq.client.admin.brokers import runtime_stats
from ledgermq.client.admin.failover import NoLeaderError, despite_failover
from ledgermq.client.admin.messages import has_record
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.session_sends import TOOLS_PRODUCER, send_once
from ledgermq.client.errors import AdminError
from ledgermq.remoting.message import PropertyName, encode_properties, peek_record

from .archive import parse_time
from .doctor.former import sides_of

_COMPARED_AT_ONCE = 64
_COLUMNS = output.Columns(
    "%-32s %-24s %-50s %-26s %s",
    {"#Topic": "topic", "#Keys": "keys", "#Id": "id", "#Stored": "storeTimestamp", "#Note": "note"},
)


def _group_config(config_file: Path | None) -> BrokerConfig:
    config, _ = load_config(config_file, {}, os.environ)
    if not config.in_group:
        raise AdminError("this broker is no node of a group", "Name the node's file with -c")
    return config


@click.command(
    "unfenceStore",
    cls=Command,
    help="Lift the fence of a store that was replaced by mistake. Stop the nodes that have replaced"
    " it first: otherwise two groups acknowledge messages under one name. Type it on the node's"
    " machine, as its user or root.",
    examples="""
        mqadmin unfenceStore -c conf/dledger/broker-n0.conf
    """,
)
@CONFIG_FILE
@JSON_OPTION
def unfence_store(config_file: Path | None, as_json: bool) -> None:
    """Rename the mark."""
    with reported_errors():
        config = _group_config(config_file)
        become_owner(config, output.warn)
        unfence(folder := config.dledger_dir)
        if as_json:
            output.show_json({"store": str(folder)})
        else:
            output.print_line(f"{folder} is no longer fenced. Restart its broker.")


@subcommand(
    "chooseSide",
    help_text="Choose between a broker group and a copy of it, if both have gone on working under"
    " one brokerName; mqadmin doctor names them. The chosen side gets the routes. The nodes of the"
    " other side that use these name servers are fenced, and keep their messages.",
    examples="mqadmin chooseSide -n 127.0.0.1:9876 -b RaftNode00 --keep 127.0.0.1:30911",
    modifies=True,
    question="Keep the side of {keep}, and fence the other side of {broker_name}?",
)
@BROKER_NAME
@click.option("--keep", required=True, metavar="ADDRESS", help="Any node of the side that stays.")
async def choose_side(common: CommonOptions, broker_name: str, keep: str) -> None:
    """Tell every name server."""
    async with common.session() as session:
        await session.cluster_info()  # fails if no name server responds
        infos, _ = await name_servers.cluster_infos(session)
        routed, kept_out = sides_of(infos, broker_name)
        if not kept_out:
            raise AdminError(
                f"no name server knows two sides of {broker_name}", "See mqadmin doctor"
            )
        if keep not in routed + kept_out:
            raise AdminError(
                f"{keep} is no running node of {broker_name}",
                f"Name one of these with --keep: {', '.join(routed + kept_out)}",
            )
        await name_servers.choose_side(session, broker_name, keep)
    if common.as_json:
        output.show_json({"brokerName": broker_name, "kept": keep})
    else:
        output.print_line(
            f"{broker_name} continues with the side of {keep}. mqadmin fencedMessages lists the"
            " messages that only the other side has."
        )


@subcommand(
    "fencedMessages",
    help_text="List the messages that only a fenced or stopped node has, and not the running group"
    " of its brokerName. Their producers may not have got a response for the last ones. Type it on"
    " the node's machine; the store stays as it is.",
    examples="""
        mqadmin fencedMessages -n 127.0.0.1:9876 -c conf/dledger/broker-n0.conf
        mqadmin fencedMessages -n 127.0.0.1:9876 -c conf/dledger/broker-n0.conf --resend
    """,
    modifies=True,
)
@CONFIG_FILE
@click.option("-t", "--topic", help="Only the messages of this topic.")
@click.option("--since", metavar="TIME", help="Only those that were stored from this time on.")
@click.option("--resend", is_flag=True, help="Send them to their queues in the group, in order.")
@click.option("--skip", type=click.IntRange(0), default=0, help="Leave out the first ones.")
async def fenced_messages(
    common: CommonOptions,
    config_file: Path | None,
    *,
    topic: str | None,
    since: str | None,
    resend: bool,
    skip: int,
) -> None:
    """Find the last record that both logs have, and read the messages behind it."""
    config, since_ms = _group_config(config_file), parse_time(since) if since else 0
    name, log = config.broker_name, LogFiles(config.dledger_data_dir)
    with stopped(config.dledger_dir, "Stop only this node, if it is a former one"):
        async with common.session() as session:
            shared_pos = await despite_failover(lambda: _last_shared(session, name, log, since_ms))
            rows, left_out = list[Sequence[object]](), 0
            for sent in sent_messages(log, shared_pos):
                if topic not in (None, sent.message.topic) or sent.store_ms < since_ms:
                    continue
                if left_out < skip:
                    left_out += 1
                    continue
                if resend and not sent.is_uncommitted:
                    await _resend(session, name, sent, done=skip + len(rows))
                rows.append(_row(sent, is_resent=resend))
    output.show(_COLUMNS.table(rows), as_json=common.as_json)
    if not rows:
        common.progress(f"{name} lacks none of these messages.")


def _row(sent: SentMessage, *, is_resent: bool) -> Sequence[object]:
    notes = ["uncommitted transaction"] if sent.is_uncommitted else ["sent again"] * is_resent
    notes += [f"due at {time_text(sent.due_ms)}"] if sent.due_ms else []
    keys, id_ = (sent.properties.get(key, "") for key in (PropertyName.KEYS, PropertyName.UNIQ_KEY))
    stored = output.Cell(time_text(sent.store_ms), sent.store_ms)
    return sent.message.topic, keys, id_, stored, ", ".join(notes)


async def _leader(session: Session, name: str) -> str:
    group = await session.broker_group(name)
    if group is None or group.leader is None:
        kind = AdminError if group is None else NoLeaderError
        raise kind(f"the name server has no leader of {name}", "Start the group, or check -n")
    return group.leader


async def _last_shared(session: Session, name: str, log: LogFiles, since_ms: int) -> int:
    """Return the position of the last record that the group has too, or that is too old to matter.

    Two logs of one group are equal up to some position, so the search goes backwards.
    """
    leader = await _leader(session, name)
    status = await runtime_stats(session, leader)
    begin = status.log_end - status.log_bytes

    async def is_shared(pos: int, crc: int, store_ms: int) -> bool:
        if store_ms < since_ms:
            return True
        return begin <= pos < status.log_end and await has_record(session, leader, pos, crc)

    for path in reversed(log.files):
        own = [
            (pos, crc32(r), peek_record(r).store_timestamp_ms) for pos, r in records_of(log, path)
        ]
        while some := own[-_COMPARED_AT_ONCE:]:
            del own[-_COMPARED_AT_ONCE:]
            results = await gather(*(is_shared(*record) for record in some))
            if shared := [pos for (pos, *_), result in zip(some, results, strict=True) if result]:
                return shared[-1]
            if some[0][0] < begin and not since_ms:
                raise AdminError(
                    f"{name} has removed the part of its log that would show what it lacks",
                    "Name the time at which the group lost this node, a little early: --since TIME",
                )
    return -1


async def _resend(session: Session, name: str, sent: SentMessage, *, done: int) -> None:
    message = sent.message
    header, body = send_request(message.topic, message.queue_id, [message])
    header.producer_group = TOOLS_PRODUCER
    if sent.due_ms > wall_ms():
        due = encode_properties({"TIMER_DELIVER_MS": str(sent.due_ms)})
        header.properties = (header.properties or "") + due

    async def send() -> None:
        if await send_once(session, await _leader(session, name), header, body) is None:
            raise NoLeaderError(f"no majority of {name} has confirmed it", "See mqadmin doctor")

    try:
        await despite_failover(send)
    except AdminError as e:
        raise AdminError(
            f"a message of {message.topic} was not sent again: {e.problem}",
            f"{e.next_step.rstrip('.')}. To continue, repeat the command with --skip {done}",
        ) from e
    except asyncio.CancelledError:
        raise AdminError(
            "the command was interrupted", f"To continue, repeat it with --skip {done}"
        ) from None
