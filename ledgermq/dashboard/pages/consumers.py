"""The list of consumer groups, and below it the holders of the disk."""

from ledgermq.base.tasks import gather
from ledgermq.client.admin.connections import connected_consumers
from ledgermq.client.admin.findings import health_of
from ledgermq.client.admin.groups import groups_in_use, progress
from ledgermq.client.admin.health import leader_reports
from ledgermq.dashboard.formats import rate
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import Card, Column, Empty, Link, Page, Table, url
from ledgermq.remoting.bodies.health import GroupReport, State

from .consumer_health import cause_badges, lag_time, state_badge, troubled_groups
from .holders import holders_card


@page("/consumers", every_s=3.0)
async def consumers(ask: Ask) -> Page:
    """Show each group with its members, its lag and its state; those with a problem first."""
    t = ask.t
    names, (reports, _), holders = await gather(
        groups_in_use(ask.session), leader_reports(ask.session), holders_card(ask)
    )
    troubled = set(troubled_groups(reports))
    found = ask.matching(sorted({*names, *reports}, key=lambda name: (name not in troubled, name)))
    shown, pager = ask.page_of("/consumers", found)
    rows = await gather(*(_row(ask, group, reports.get(group)) for group in shown))
    columns = [
        Column(t("consumer_group")),
        Column(t("members"), right=True),
        Column(t("mode")),
        Column(t("rate_out"), right=True, hint=t("per_second")),
        Column(t("behind"), right=True, hint=t("lag_hint")),
        Column(t("lag_time"), right=True, hint=t("lag_time_hint")),
        Column(t("state")),
        Column(t("cause")),
    ]
    if ask.value("q"):
        empty = Empty(t("nothing_found", text=ask.value("q")))
    else:
        empty = Empty(t("no_consumers"), t("no_consumers_next"))
    table = Card(t("consumers"), [Table(columns, rows, empty), pager])
    return Page(t("consumers"), [ask.search(t("search_holders")), table, holders])


async def _row(ask: Ask, group: str, report: GroupReport | None) -> list[object]:
    stats, members = await gather(
        progress(ask.session, group), connected_consumers(ask.session, group)
    )
    lag = sum(o.lag for o in stats.offset_table.values())
    report = report or GroupReport(state=State.UNKNOWN if members else State.WITHOUT_MEMBERS)
    health = health_of(group, report, {})
    return [
        Link(group, url("/consumer", group=group)),
        len(members.connection_set) if members else 0,
        ", ".join(mode_of(ask, members.consume_type, members.message_model)) if members else None,
        rate(stats.consume_tps),
        ask.total(lag),
        lag_time(health),
        state_badge(ask, health),
        cause_badges(ask, health) or None,
    ]


def mode_of(ask: Ask, consume_type: str, model: str) -> tuple[str, str]:
    """Return how a group consumes: "push", and whether each member gets all messages."""
    kind = {"CONSUME_ACTIVELY": "pull", "CONSUME_POP": "pop"}.get(consume_type, "push")
    return kind, ask.t("broadcasting" if model == "BROADCASTING" else "clustering")
