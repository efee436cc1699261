"""The brokers of the cluster with their load, and everything about one of them."""

from collections.abc import Mapping
from dataclasses import replace

from ledgermq.base.clock import wall_ms
from ledgermq.client.admin.brokers import broker_config
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.formats import duration, moment, rate, size
from ledgermq.dashboard.history import CANDIDATE, DOWN, OUTSIDE, Broker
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
from ledgermq.dashboard.watch import number
from ledgermq.remoting.bodies.route import (
    ARCHIVE_GAP_BYTES,
    ARCHIVE_PROBLEM,
    MISSING_COPIES,
    WAITING_FOR,
)

TONES: Mapping[str, Tone] = {
    "leader": "good",
    "master": "good",
    DOWN: "bad",
    CANDIDATE: "warn",
    OUTSIDE: "warn",
}
_FULL, _NEARLY_FULL = 0.85, 0.75


def role_badge(ask: Ask, broker: Broker) -> Badge:
    """Return what a broker is now."""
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
    groups, leaderless = watch.groups(), watch.leaderless()
    brokers = [broker for group in groups.values() for broker in group]
    running = [broker for broker in brokers if broker.role != DOWN]
    figures = [
        Figure(t("rate_in"), rate(sum(number(b.info, "putTps") for b in running)), t("per_second")),
        Figure(t("rate_out"), rate(sum(_out_rate(b) for b in running)), t("per_second")),
        _day(ask, running, "msgPutTotal", "stored_today"),
        _day(ask, running, "msgGetTotal", "delivered_today"),
        Figure(t("brokers"), f"{len(running)} / {len(brokers)}", t("running"),
               "good" if len(running) == len(brokers) else "bad"),
        Figure(t("groups"), f"{len(groups) - len(leaderless)} / {len(groups)}", t("with_leader"),
               "bad" if leaderless else "good"),
    ]  # fmt: skip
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
            Figures(figures),
            Card(t("messages_per_second"), [rates_chart(ask)], note=t("last_hour")),
            Card(t("brokers"), [Table(columns, [_row(ask, b) for b in brokers], empty)]),
        ],
    )


def _notices(ask: Ask, running: list[Broker]) -> list[Notice]:
    found = []
    for broker in running:
        if broker.role == OUTSIDE:
            found.append(Notice(ask.t("outside", node=broker.node, group=broker.group)))
        elif missing := broker.info.get(WAITING_FOR):
            found.append(Notice(ask.t("waiting_for", group=broker.group, nodes=missing)))
        elif missing := broker.info.get(MISSING_COPIES):
            found.append(Notice(missing))
        if problem := broker.info.get(ARCHIVE_PROBLEM):
            found.append(Notice(ask.t("archive_problem", group=broker.group, problem=problem)))
        if gap_bytes := number(broker.info, ARCHIVE_GAP_BYTES):
            found.append(Notice(ask.t("archive_gaps", group=broker.group, size=size(gap_bytes))))
    return list(dict.fromkeys(found))


def _out_rate(broker: Broker) -> float:
    return number(broker.info, "getTransferredTps") or number(broker.info, "getTransferedTps")


def _grown(broker: Broker, counter: str, begin: str, end: str) -> int:
    return int(number(broker.info, counter + end) - number(broker.info, counter + begin))


def _day(ask: Ask, brokers: list[Broker], counter: str, label: str) -> Figure:
    today = sum(_grown(b, counter, "TodayMorning", "TodayNow") for b in brokers)
    yesterday = sum(_grown(b, counter, "YesterdayMorning", "TodayMorning") for b in brokers)
    return Figure(ask.t(label), today, ask.t("yesterday_count", count=f"{yesterday:,}"))


def _row(ask: Ask, broker: Broker) -> list[object]:
    def counts(begin: str, end: str) -> str:
        return " / ".join(
            f"{_grown(broker, counter, begin, end):,}" for counter in ("msgPutTotal", "msgGetTotal")
        )

    return [
        broker.group,
        Link(broker.node, url("/broker", address=broker.address)),
        role_badge(ask, broker),
        Code(broker.address),
        rate(number(broker.info, "putTps")),
        rate(_out_rate(broker)),
        counts("TodayMorning", "TodayNow"),
        counts("YesterdayMorning", "TodayMorning"),
        _disk(broker),
        broker.info.get("brokerVersionDesc", ""),
    ]


def _disk(broker: Broker) -> Share:
    used = number(broker.info, "commitLogDiskRatio")
    return Share(used, "bad" if used > _FULL else "warn" if used > _NEARLY_FULL else "good")


# --- one broker -----------------------------------------------------------------------------------


@page("/broker", every_s=5.0)
async def one_broker(ask: Ask) -> Page:
    """Show the figures and the configuration of a broker."""
    t, address = ask.t, ask.value("address")
    broker = ask.watch.brokers.get(address)
    if broker is None:  # other addresses are not asked: they may be anybody's
        raise AdminError(f"the cluster has no broker {address}", "Choose one on the page Cluster")
    info = broker.info
    size_bytes = number(info, "commitLogMaxOffset") - number(info, "commitLogMinOffset")
    now_ms = wall_ms()
    oldest_ms = int(number(info, "earliestMessageTimeStamp"))
    blocks: list[object] = [
        Figures(
            [
                Figure(t("role"), role_badge(ask, broker), broker.group),
                Figure(t("running_for"), duration(now_ms - number(info, "bootTimestamp")),
                       t("since", time=moment(int(number(info, "bootTimestamp"))))),
                Figure(t("log"), size(size_bytes), t("since", time=moment(oldest_ms))),
                Figure(t("disk"), _disk(broker), info.get("commitLogDirCapacity", "")),
                Figure(t("waiting_sends"), int(number(info, "sendThreadPoolQueueSize"))),
            ]
        )
    ]  # fmt: skip
    if broker.role == DOWN:
        blocks.insert(0, Notice(t("silent_since", time=moment(broker.answered_ms)), "bad"))
    else:
        keys = await broker_config(ask.session, address)
        # Keys without a value have no effect.
        config = {name: value for name, value in keys.items() if value and ask.matches(name)}
        status = {name: value for name, value in sorted(info.items()) if ask.matches(name)}
        search = ask.search(t("search_keys"))
        blocks += [
            replace(search, fields=[*search.fields, *hidden(address=address)]),
            Card(t("configuration"), [Facts(config)], note="mqadmin getBrokerConfig"),
            Card(t("status"), [Facts(status)], note="mqadmin brokerStatus"),
        ]
    return Page(broker.node, blocks, lead=address, above=Link(t("cluster"), "/"))
