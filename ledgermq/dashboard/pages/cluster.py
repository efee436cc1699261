"""The brokers of the cluster with their load, and everything about one of them."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from ledgermq.base.clock import wall_ms
from ledgermq.base.errors import LedgerMQError
from ledgermq.client.admin.brokers import broker_config
from ledgermq.client.admin.health import leader_reports
from ledgermq.client.admin.status import Traffic
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.formats import duration, moment, rate, size
from ledgermq.dashboard.history import CANDIDATE, DOWN, OUTSIDE, REFUSING, Broker
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import (
    Badge,
    Card,
    Chart,
    Code,
    Column,
    Empty,
    Facts,
    Figure,
    Figures,
    Link,
    Notice,
    Page,
    Share,
    Table,
    Tone,
    hidden,
    url,
)
from ledgermq.remoting.bodies.health import GroupReport, State
from ledgermq.remoting.bodies.route import DiskState

from .consumer_health import troubled_groups

TONES: Mapping[str, Tone] = {
    "leader": "good",
    "master": "good",
    DOWN: "bad",
    CANDIDATE: "warn",
    OUTSIDE: "warn",
    REFUSING: "warn",
}
_DISK_TONES: dict[str, Tone] = {DiskState.FINE: "good", DiskState.NEARLY_FULL: "warn"}
# The longest wait for the leaders' reports about consumer groups.
_REPORTS_S = 2.0
_SHOWN_GROUPS = 10


def role_badge(ask: Ask, broker: Broker) -> Badge:
    """Return what a broker is now."""
    if broker.role == DOWN and broker.process == "paused":
        return Badge(ask.t("role_paused"), "bad")
    if broker.role == DOWN and not broker.is_unreachable and broker.process != "ended":
        return Badge(ask.t("role_silent"), "bad")
    if broker.is_slow:
        return Badge(ask.t("slow_role", role=ask.t(f"role_{broker.role}")), "warn")
    return Badge(ask.t(f"role_{broker.role}"), TONES.get(broker.role, "plain"))


def rates_chart(ask: Ask) -> Chart:
    """Return the messages per second of the whole cluster."""
    lines = {ask.t(f"rate_{name}"): list(ask.watch.rates[name]) for name in ("in", "out")}
    return Chart(lines, wall_ms())


@page("/")
async def cluster(ask: Ask) -> Page:
    """Show all brokers."""
    watch, t = ask.watch, ask.t
    if watch.problem is not None and not watch.brokers:
        raise watch.problem
    consumers, troubled = await _consumer_groups(ask)
    groups, leaderless, slow = watch.groups(), watch.leaderless(), watch.with_slow_leader()
    brokers = [broker for group in groups.values() for broker in group]
    running = [broker for broker in brokers if broker.role != DOWN]
    stored, delivered = [b.info.stored for b in running], [b.info.delivered for b in running]
    unseen = len(watch.unseen())
    all_brokers = f"≥ {len(brokers) + unseen}" if unseen else len(brokers)
    all_groups = len(groups) + unseen
    figures = [
        Figure(t("rate_in"), _rate(*stored), t("per_second")),
        Figure(t("rate_out"), _rate(*delivered), t("per_second")),
        _day(ask, "stored_today", [b.info.stored for b in brokers]),
        _day(ask, "delivered_today", [b.info.delivered for b in brokers]),
        Figure(t("brokers"), f"{len(running)} / {all_brokers}", t("running"),
               "good" if len(running) == all_brokers else "bad"),
        Figure(t("groups"), f"{all_groups - len(leaderless)} / {all_groups}", t("with_leader"),
               "bad" if leaderless else "warn" if slow else "good"),
        consumers,
    ]  # fmt: skip
    if watch.refusing():
        figures = [Figure(figure.label, t("state_unknown")) for figure in figures]
    columns = [
        Column(t("group")), Column(t("node")), Column(t("role")), Column(t("address")),
        Column(t("rate_in"), right=True), Column(t("rate_out"), right=True),
        Column(t("today"), right=True, hint=t("in_and_out")),
        Column(t("yesterday"), right=True, hint=t("in_and_out")),
        Column(t("disk")), Column(t("version")),
    ]  # fmt: skip
    empty = Empty(t("no_brokers"), t("no_brokers_next"), "ledgermq start")
    return Page(
        t("cluster"),
        [
            *_notices(ask, running),
            *troubled,
            Figures(figures),
            Card(t("messages_per_second"), [rates_chart(ask)], note=t("last_hour")),
            Card(t("brokers"), [Table(columns, [_row(ask, b) for b in brokers], empty)]),
        ],
    )


async def _consumer_groups(ask: Ask) -> tuple[Figure, list[Notice]]:
    """Return how many consumer groups have no problem, and a notice that names the others."""
    t, watch = ask.t, ask.watch
    reports: dict[str, GroupReport] = {}
    is_complete = False
    with suppress(LedgerMQError, TimeoutError):
        async with asyncio.timeout(_REPORTS_S):
            reports, is_complete = await leader_reports(ask.session)
    if troubled := troubled_groups(reports):
        names = ", ".join(troubled[:_SHOWN_GROUPS]) + " …" * (len(troubled) > _SHOWN_GROUPS)
        notices = [Notice(t("troubled_groups", groups=names), "bad", t("troubled_groups_next"))]
    elif not is_complete or watch.leaderless() or watch.with_slow_leader():
        return Figure(t("consumer_groups"), t("state_unknown")), []
    else:
        notices = []
    others = Counter(reports[group].state for group in reports.keys() - troubled)
    # A group that falls behind may have no cause yet, as after a failover.
    behind, unknown = others[State.FALLING_BEHIND], others[State.UNKNOWN]
    share = f"{others.total() - behind - unknown} / {len(reports)}"
    tone: Tone = "bad" if troubled else "warn" if behind else "plain" if unknown else "good"
    return Figure(t("consumer_groups"), share, t("without_problem"), tone), notices


def _notices(ask: Ask, running: list[Broker]) -> list[Notice]:
    found = []
    for broker in running:
        if broker.role == OUTSIDE:
            found.append(Notice(ask.t("outside", node=broker.node, group=broker.group)))
        elif missing := broker.info.waiting_for:
            found.append(Notice(ask.t("waiting_for", group=broker.group, nodes=missing)))
        elif missing := broker.info.missing_copies:
            found.append(Notice(missing))
        reasons = broker.info.slow.values()
        found += [Notice(ask.t("slow_node", group=broker.group, reason=text)) for text in reasons]
        if broker.responded_ms and broker.info.disk_state not in _DISK_TONES:
            found.append(Notice(ask.t("full_disk", group=broker.group, node=broker.node), "bad"))
        refused, threatened = broker.info.refused_topics, broker.info.threatened_topics
        found += [
            Notice(ask.t("refused_topic", group=broker.group, topic=t), "bad") for t in refused
        ]
        found += [
            Notice(ask.t("threatened_topic", group=broker.group, topic=t)) for t in threatened
        ]
        if problem := broker.info.archive.problem:
            found.append(Notice(ask.t("archive_problem", group=broker.group, problem=problem)))
        if gap_bytes := broker.info.archive.gap_bytes:
            found.append(Notice(ask.t("archive_gaps", group=broker.group, size=size(gap_bytes))))
    return list(dict.fromkeys(found))


def _rate(*traffic: Traffic) -> str:
    return rate(sum(one.per_second or 0 for one in traffic))


def _day(ask: Ask, label: str, traffic: list[Traffic]) -> Figure:
    """Add up the column of the brokers' table."""
    note = ask.t("yesterday_count", count=f"{sum(one.yesterday for one in traffic):,}")
    return Figure(ask.t(label), sum(one.today for one in traffic), note)


def _row(ask: Ask, broker: Broker) -> list[object]:
    stored, delivered = broker.info.stored, broker.info.delivered
    link = Link(broker.node, url("/broker", address=broker.address))
    known: list[object] = [broker.group, link, role_badge(ask, broker), Code(broker.address)]
    if broker.role == REFUSING or not broker.responded_ms:
        return [*known, *[None] * 6]
    return [
        *known,
        *(None if broker.role == DOWN else _rate(one) for one in (stored, delivered)),
        f"{stored.today:,} / {delivered.today:,}",
        f"{stored.yesterday:,} / {delivered.yesterday:,}",
        _disk(broker),
        broker.info.version,
    ]


def _disk(broker: Broker) -> Share:
    return Share(broker.info.disk_used or 0.0, _DISK_TONES.get(broker.info.disk_state, "bad"))


# --- one broker -----------------------------------------------------------------------------------


@page("/broker", every_s=5.0)
async def one_broker(ask: Ask) -> Page:
    """Show the status and the configuration of a broker."""
    t, address = ask.t, ask.value("address")
    broker = ask.watch.brokers.get(address)
    if broker is None:  # other addresses are not asked: they may be anybody's
        raise AdminError(f"the cluster has no broker {address}", "Choose one on the page Cluster")
    if broker.role == REFUSING or not broker.responded_ms:
        unknown = Figures([Figure(t("role"), role_badge(ask, broker), broker.group)])
        return Page(broker.node, [unknown], lead=address, above=Link(t("cluster"), "/"))
    info = broker.info
    blocks: list[object] = [
        Figures(
            [
                Figure(t("role"), role_badge(ask, broker), broker.group),
                Figure(t("running_for"), duration(wall_ms() - info.boot_ms),
                       t("since", time=moment(info.boot_ms))),
                Figure(t("log"), size(info.log_bytes),
                       t("since", time=moment(info.oldest_message_ms))),
                Figure(t("disk"), _disk(broker), info.disk_capacity),
                Figure(t("waiting_sends"), info.stored.queued or 0),
            ]
        )
    ]  # fmt: skip
    if broker.role == DOWN:
        blocks.insert(0, Notice(t("silent_since", time=moment(broker.responded_ms)), "bad"))
    else:
        keys = await broker_config(ask.session, address)
        # Keys without a value have no effect.
        config = {name: value for name, value in keys.items() if value and ask.matches(name)}
        status = {name: value for name, value in sorted(info.table.items()) if ask.matches(name)}
        search = ask.search(t("search_keys"))
        blocks += [
            replace(search, fields=[*search.fields, *hidden(address=address)]),
            Card(t("configuration"), [Facts(config)], note="mqadmin getBrokerConfig"),
            Card(t("status"), [Facts(status)], note="mqadmin brokerStatus"),
        ]
    return Page(broker.node, blocks, lead=address, above=Link(t("cluster"), "/"))
