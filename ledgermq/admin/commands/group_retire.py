"""`mqadmin retireGroup`: moves all topics off a broker group, and reports when it may stop."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial

import click

from ledgermq.admin import output
from ledgermq.admin.cluster import dead_letters, placement
from ledgermq.admin.cluster.cluster_state import (
    all_brokers,
    closed_brokers,
    order_values,
    remaining,
)
from ledgermq.admin.cluster.facts import Broker, find_own
from ledgermq.admin.cluster.placement import Move
from ledgermq.admin.cluster.remaining import Remaining
from ledgermq.admin.command import CommonOptions, subcommand
from ledgermq.admin.move.draining import Draining
from ledgermq.admin.move.moving import (
    copy_accounts_and_groups,
    is_ordered,
    release,
    stage,
    switch_producers,
)
from ledgermq.admin.move.options import (
    ABANDON,
    ORDERED,
    YES,
    can_ask,
    confirm,
    refusal_notice,
)
from ledgermq.admin.move.order_values import names_in
from ledgermq.admin.options import BROKER_NAME, TIMEOUT
from ledgermq.client.admin.failover import despite_failover
from ledgermq.client.admin.name_servers import set_writable
from ledgermq.client.admin.session import Session
from ledgermq.client.admin.topics import put_topic
from ledgermq.client.errors import AdminError
from ledgermq.remoting.bodies.registration import TopicConfig, retired_topic
from ledgermq.remoting.names import PERM_READ


@subcommand(
    "retireGroup",
    help_text="Move all topics off a broker group, with the messages of each key in order, and wait"
    " until it has delivered everything: backlogs, retries, delayed messages, open transactions and"
    " pops. Then its nodes may stop. After an interruption, repeat the command.",
    examples="""
        mqadmin retireGroup -n 127.0.0.1:9876 -b RaftNode01
        mqadmin retireGroup -n 127.0.0.1:9876 -b RaftNode01 --yes --abandon oldReports
    """,
    modifies=True,
)
@BROKER_NAME
@click.option(
    "--deadLetters",
    "letters",
    type=click.Choice(["carry", "leave"]),
    help="Whether to copy its dead letters to another group; by default ask, or carry.",
)
@ABANDON
@click.option(
    "--abandonTopic",
    "abandon_topics",
    multiple=True,
    metavar="TOPIC",
    help="Give up the messages of this topic if no consumer group reads it; may be repeated.",
)
@ORDERED
@click.option(
    "--lost", is_flag=True, help="The group will never run again: only stop waiting for it."
)
@YES
@TIMEOUT
async def retire_group(
    common: CommonOptions,
    broker_name: str,
    letters: str | None,
    abandon: Collection[str],
    abandon_topics: Collection[str],
    *,
    ordered: bool,
    lost: bool,
    is_confirmed: bool,
    timeout_ms: int,
) -> None:
    """Ask, move the topics, wait until the group is empty, and carry its dead letters."""
    name = broker_name.strip()
    async with common.session(timeout_ms) as session:
        if lost:
            await _give_up(common, session, name, is_confirmed=is_confirmed)
            return
        draining = Draining(common, session, name, abandon)
        retirement = _Retirement(
            common, session, name, draining, abandon_topics, all_ordered=ordered
        )
        notices, count = await despite_failover(retirement.preview)
        confirm(notices, f"Retire {name}?", is_confirmed=is_confirmed)
        carries = letters != "leave"
        if letters is None and count and can_ask(is_confirmed=is_confirmed):
            question = f"Copy its {count} dead letters to another group?"
            carries = click.confirm(question, default=True, err=True)
        await despite_failover(retirement.move_topics)
        draining.routes_changed()
        await draining.until_rerouted(retirement.look)
        await despite_failover(retirement.close)
        await draining.until_empty(retirement.look)
        await despite_failover(partial(retirement.finish, carries=carries))
    if common.as_json:
        output.show_json({"broker": name, "mayStop": True})
    else:
        output.print_line(f"The nodes of {name} may stop now. Consumed messages are not copied.")


@dataclass(frozen=True, slots=True)
class _Survey:
    """The cluster at one time: `leaving` and its `heirs` are among `brokers`."""

    brokers: Sequence[Broker]
    leaving: Broker
    heirs: Sequence[Broker]
    moves: Sequence[Move]


@dataclass(frozen=True, slots=True)
class _Retirement:
    """The steps; each reads the cluster's state itself, so it can be repeated."""

    common: CommonOptions
    session: Session
    name: str
    draining: Draining
    abandon_topics: Collection[str]
    all_ordered: bool

    async def preview(self) -> tuple[list[str], int]:
        """Return what the operator must know first, and the number of dead letters."""
        now = await self._survey()
        strict = [move.topic for move in now.moves if await self._is_strict(now, move)]
        notices = [refusal_notice(strict)] if strict else []
        if now.leaving.status.archive.behind_bytes is not None:
            notices.append(
                f"consumers cannot read the archive of {self.name} once its nodes have stopped, and"
                " nothing in it expires. To read it later: mqadmin restoreStore --from-archive"
            )
        if unread := (await self._remaining(now.leaving)).without_reader:
            notices.append(self._unread_notice(unread))
        letters = await dead_letters.not_carried(self.session, now.leaving)
        return notices, sum(map(len, letters.values()))

    async def move_topics(self) -> Broker:
        """Move the topics that still need the group, and close it for new ones; return it."""
        now = await self._survey()
        await stage(self.session, now.brokers, now.moves)
        for move in now.moves:
            is_strict = await self._is_strict(now, move)
            await switch_producers(self.session, now.brokers, move, is_strict=is_strict)
            self.common.progress(f"{move.topic} has moved to {move.describe()}.")
        await set_writable(self.session, self.name, writable=False)
        if now.moves:
            self.draining.routes_changed()
        return now.leaving

    async def look(self) -> Remaining:
        """Return what is left. Programs may have created topics there since the last round."""
        return await self._remaining(await self.move_topics())

    async def close(self) -> None:
        """Make the group reject sends, and register without write permission from now on."""
        leaving = find_own(await all_brokers(self.session), self.name)
        name = retired_topic(self.name)
        mark = TopicConfig(topic_name=name, read_queue_nums=1, write_queue_nums=0, perm=PERM_READ)
        await put_topic(self.session, leaving.address, mark)

    async def finish(self, *, carries: bool) -> None:
        """Save what only the drained group has, and let no other group wait for it."""
        now = await self._survey()
        for heir in now.heirs:
            await copy_accounts_and_groups(self.session, [now.leaving], heir)
        if carries and (count := await dead_letters.carry(self.session, now.leaving, now.heirs[0])):
            self.common.progress(f"{count} dead letters are copied to {now.heirs[0].name}.")
        await release(self.session, self.name)

    async def _remaining(self, leaving: Broker) -> Remaining:
        return (await remaining(self.session, leaving)).without_topics(self.abandon_topics)

    async def _survey(self) -> _Survey:
        brokers, closed = await all_brokers(self.session), await closed_brokers(self.session)
        leaving = find_own(brokers, self.name)
        peers = [b for b in brokers if b.is_own and b.cluster == leaving.cluster]
        heirs = [peer for peer in peers if peer is not leaving and peer.name not in closed]
        if not heirs:
            raise AdminError(
                f"{self.name} is the last ledgermq broker group of {leaving.cluster} that accepts"
                " messages",
                "Start another group first. To migrate to Java brokers: ledgermq move drain",
            )
        values = await order_values(self.session)
        listed = {topic for topic, value in values.items() if self.name in names_in(value)}
        moves = placement.retire(brokers, leaving, heirs, listed)
        return _Survey(brokers, leaving, heirs, moves)

    async def _is_strict(self, now: _Survey, move: Move) -> bool:
        return self.all_ordered or await is_ordered(self.session, now.brokers, move.topic)

    def _unread_notice(self, topics: Collection[str]) -> str:
        return (
            f"no consumer group reads {', '.join(topics)}, and their messages are gone when the"
            f" nodes of {self.name} stop. The command waits until one has read them. To give them"
            f" up: {' '.join(f'--abandonTopic {topic}' for topic in topics)}"
        )


async def _give_up(
    common: CommonOptions, session: Session, name: str, *, is_confirmed: bool
) -> None:
    """Release the consumer groups that wait for a broker group whose disks are lost."""
    if name in (await session.cluster_info()).broker_addr_table:
        raise AdminError(
            f"a node of {name} is running; nothing was changed",
            "Retire it without --lost. If its majority is lost, stop its other nodes first",
        )
    confirm([], f"Give up the unread messages of {name}?", is_confirmed=is_confirmed)
    if not await despite_failover(partial(release, session, name)):
        output.warn(f"no topic has a cut that names {name}; check its spelling")
    if common.as_json:
        output.show_json({"broker": name, "lost": True})
    else:
        output.print_line(f"No consumer group waits for {name} any more.")
