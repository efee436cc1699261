"""The Raft groups live: who leads, who hears whom, how far each node is, and what has happened."""

from collections.abc import Sequence

from ledgermq.base.clock import wall_ms
from ledgermq.client.admin.status import ArchiveStatus
from ledgermq.dashboard import links
from ledgermq.dashboard.charts import growth_per_second
from ledgermq.dashboard.formats import duration, moment, seconds, size, time_of_day
from ledgermq.dashboard.history import DOWN, Broker, leader_of, voters_of
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.story import Story
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Code,
    Column,
    Empty,
    Figure,
    Figures,
    Link,
    Notice,
    Page,
    Span,
    Table,
    Timeline,
    Tone,
    url,
)
from ledgermq.dashboard.watch import POLL_S, SHOWN_MS
from ledgermq.remoting.bodies.route import SLOW, presence

from .cluster import TONES, role_badge
from .drill import drill_buttons, drill_toolbar, repair_buttons
from .notices import partition
from .raft_picture import outage_length, picture

# The time line grows with what is known.
_SHORTEST_MS = 60_000


@page("/raft", every_s=POLL_S, describes_groups=True)
async def raft(ask: Ask) -> Page:
    """Show each group."""
    if ask.watch.refusing():
        return Page(ask.t("raft"), [Card(ask.t("groups"), [Empty(ask.t("state_unknown"))])])
    groups = {
        name: brokers
        for name, brokers in ask.watch.groups().items()
        if any(broker.in_group for broker in brokers)
    }
    cards = [_group(ask, name, brokers) for name, brokers in groups.items()]
    for name in ask.watch.unseen():
        notice = Notice(ask.t("no_leader", groups=name), "bad", ask.t("no_leader_next"))
        cards.append(Card(name, [notice]))
    empty = Empty(ask.t("no_groups"), ask.t("no_groups_next"), "ledgermq start dledger")
    blocks = [*drill_toolbar(ask), *cards] if cards else [Card(ask.t("groups"), [empty])]
    return Page(ask.t("raft"), blocks, lead=ask.t("raft_lead"))


def _group(ask: Ask, name: str, brokers: Sequence[Broker]) -> Card:
    t, story = ask.t, ask.watch.stories[name]
    leader = None if story.outage else leader_of(brokers)
    voters = voters_of(brokers)
    running = voters & {broker.node for broker in brokers if broker.role != DOWN}
    together = max((_heard_by(story, node) & running for node in running), key=len, default=set())
    if leader is not None:
        # A slow node is in touch.
        present = presence({**leader.info.table, SLOW: ""})
        absent = {node for node, is_up in present.items() if not is_up}
        together = _heard_by(story, leader.node) & running - absent
    quorum = len(voters) // 2 + 1
    is_whole = together == voters and not partition(ask, name)
    tone: Tone = "good" if is_whole else "warn"
    if leader is None or len(together) < quorum:
        tone = "bad"
    figures = [
        Figure(t("leader"), leader.node if leader else t("none"), tone="good" if leader else "bad"),
        Figure(t("term"), max((b.term for b in brokers), default=0) or None, t("term_hint")),
        Figure(
            t("nodes_in_touch"), f"{len(together)} / {len(voters)}", t("quorum", count=quorum), tone
        ),
        _last_election(ask, story, leader),
        *(_archive(ask, leader.info.archive) if leader else []),
    ]
    if leader is None:
        outlook = t("outlook_election") if len(together) >= quorum else t("outlook_no_majority")
    elif len(together) < quorum:
        outlook = t("outlook_weak_leader", node=leader.node)
    else:
        outlook = t("outlook_works", node=leader.node)
    missing = t("missing", nodes=", ".join(sorted(voters - running))) if voters - running else ""
    cause = " ".join(filter(None, _causes(ask, name, missing)))
    # The notice is always there, so that the buttons below it do not move.
    repairs = repair_buttons(ask, name)
    if len(together) < quorum and not repairs:
        outlook += f" {t('repair_elsewhere')}"
    notice = Notice(cause or outlook, tone, outlook if cause else "", repairs)
    if (drill := ask.watch.drill_state) and drill.lacks_links(name):
        notice = Notice(t(f"toxiproxy_{drill.toxiproxy}"), "bad", buttons=repairs)
    return Card(
        name,
        [
            Figures(figures),
            notice,
            picture(ask, brokers, story),
            _timeline(ask, brokers),
            _nodes(ask, brokers, leader),
        ],
    )


def _heard_by(story: Story, node: str) -> set[str]:
    """Return a node and the peers whose links to it are not known to have failed."""
    failed = {*links.PARTED, links.AWAY}
    working = (ends for ends, state in story.links.items() if state not in failed)
    return {node, *(end for ends in working if node in ends for end in ends)}


def _causes(ask: Ask, group: str, missing: str) -> list[str]:
    state, found = ask.watch.drill_state, [partition(ask, group), missing]
    if state and any(node.is_restarting and node.group == group for node in state.nodes.values()):
        return [ask.t("adding_proxies"), *found]
    return [*found, ask.t("building_proxies")] if state and state.is_building else found


def _last_election(ask: Ask, story: Story, leader: Broker | None) -> Figure:
    t = ask.t
    if outage := story.outage:
        label = t("no_commit_for" if outage.has_load else "no_leader_for")
        if (begin_ms := outage.begin_ms) is None:
            return Figure(label, t("state_unknown"), t("begin_unknown"), "bad")
        since = t("since", time=time_of_day(begin_ms))
        return Figure(label, seconds(wall_ms() - begin_ms), since, "bad")
    if not (found := story.outages.last_election(leader.term if leader else 0)):
        return Figure(t("last_election"), None, t("no_elections"))
    note = outage_length(ask, found) or t("gap_unknown")
    return Figure(t("last_election"), time_of_day(found.at_ms), note)


def _archive(ask: Ask, archive: ArchiveStatus) -> list[Figure]:
    """Return how far the archive is behind, from a leader's status; nothing without an archive."""
    if archive.behind_bytes is None:
        return []
    t, behind_bytes, behind_s = ask.t, archive.behind_bytes, archive.behind_s
    behind = t("archive_behind", time=duration(behind_s * 1000) if behind_s else "< 1 s")
    return [
        Figure(t("archive"), behind if behind_bytes else t("archive_complete"),
               size(behind_bytes) if behind_bytes else "",
               "bad" if archive.problem else "good")
    ]  # fmt: skip


def _nodes(ask: Ask, brokers: Sequence[Broker], leader: Broker | None) -> Table:
    t = ask.t
    end = leader.info.last_index if leader else 0
    match = leader.info.match_indexes | {leader.node: end} if leader else {}
    rows: list[list[object]] = []
    for broker in brokers:
        last, committed = broker.info.last_index, broker.info.commit_index
        shared = match.get(broker.node, -1)  # a new leader does not know it at first
        rows.append(
            [
                Link(broker.node, url("/broker", address=broker.address)),
                role_badge(ask, broker),
                Code(broker.address),
                broker.term or None,
                *(index if index >= 0 else None for index in (last, committed, shared)),
                max(0, end - (shared if shared >= 0 else last))
                if leader and max(last, shared) >= 0
                else None,
                drill_buttons(ask, broker.address, network=False),
            ]
        )
    # Members that were down already when the dashboard started.
    unseen = voters_of(brokers) - {broker.node for broker in brokers}
    rows += [[node, Badge(t("role_down"), "bad"), *[None] * 7] for node in sorted(unseen)]
    columns = [
        Column(t("node")),
        Column(t("role")),
        Column(t("address")),
        Column(t("term"), right=True),
        Column(t("last_index"), right=True, hint=t("last_index_hint")),
        Column(t("commit_index"), right=True, hint=t("commit_index_hint")),
        Column(t("match_index"), right=True, hint=t("match_index_hint")),
        Column(t("behind"), right=True, hint=t("behind_hint")),
        Column(t("try_it"), hint=t("try_hint")) if ask.watch.drill_state else Column(""),
    ]
    return Table(columns, rows)


def _timeline(ask: Ask, brokers: Sequence[Broker]) -> Timeline:
    now_ms = wall_ms()
    first_ms = min((broker.roles[0].begin_ms for broker in brokers if broker.roles), default=0)
    begin_ms = min(max(first_ms, now_ms - SHOWN_MS), now_ms - _SHORTEST_MS)
    lanes = {}
    for broker in brokers:
        ends = [*(span.begin_ms for span in broker.roles), now_ms][1:]
        lanes[broker.node] = [
            Span(
                max(span.begin_ms, begin_ms),
                end_ms,
                TONES.get(span.role, "plain"),
                f"{ask.t(f'role_{span.role}')}, {ask.t('term')} {span.term}, "
                f"{moment(span.begin_ms)}",
            )
            for span, end_ms in zip(broker.roles, ends, strict=True)
            if end_ms > begin_ms
        ]
    load = growth_per_second(ask.watch.commits[brokers[0].group], begin_ms, now_ms)
    names: dict[Tone, str] = {
        "good": "role_leader", "plain": "role_follower", "warn": "role_candidate", "bad": "away"
    }  # fmt: skip
    legend = {tone: ask.t(name) for tone, name in names.items()}
    return Timeline(ask.t("entries_per_second"), load, lanes, begin_ms, now_ms, legend)
