"""The list of topics."""

from collections.abc import Sequence

from ledgermq.base.errors import LedgerMQError
from ledgermq.base.tasks import gather
from ledgermq.client.admin.topics import system_topics, topic_offsets, topic_table
from ledgermq.dashboard.formats import moment
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import Card, Column, Empty, Link, Page, Table, url
from ledgermq.remoting.bodies.registration import TopicConfig
from ledgermq.remoting.names import DLQ_PREFIX, RETRY_PREFIX

from .topic import permission
from .topic_actions import create_form

_KINDS = ("normal", "retry", "dead", "system")


@page("/topics", every_s=3.0)
async def topics(ask: Ask) -> Page:
    """Show the topics of one kind."""
    t = ask.t
    at_leaders = ask.session.at_leaders
    by_broker, systems = await gather(at_leaders(topic_table), at_leaders(system_topics))
    tables = {broker: table.topic_config_table for broker, table in by_broker.items()}
    system = set().union(*systems.values())
    kind = ask.choice("kind", _KINDS)
    names = set[str]().union(*tables.values())
    found = sorted(name for name in ask.matching(names) if kind_of(name, system) == kind)
    shown, pager = ask.page_of("/topics", found)
    rows = await gather(
        *(
            _row(ask, name, [table[name] for table in tables.values() if name in table])
            for name in shown
        )
    )
    columns = [
        Column(t("topic")),
        Column(t("queues"), right=True, hint=t("queues_hint")),
        Column(t("permission")),
        Column(t("type")),
        Column(t("messages"), right=True, hint=t("kept_hint")),
        Column(t("last_message")),
    ]
    empty = (
        Empty(t("nothing_found", text=ask.value("q")))
        if ask.value("q")
        else Empty(t(f"no_topics_{kind}"), t(f"no_topics_{kind}_next"))
    )
    search = ask.search(t("search_topics"), {kind: t(f"topics_{kind}") for kind in _KINDS})
    table = Card(t(f"topics_{kind}"), [Table(columns, rows, empty), pager])
    clusters = ask.watch.clusters()
    return Page(t("topics"), [search, table], [create_form(ask, clusters)] if ask.operates else [])


def kind_of(name: str, system: set[str]) -> str:
    """Return the tab that lists a topic."""
    if name.startswith(RETRY_PREFIX):
        return "retry"
    if name.startswith(DLQ_PREFIX):
        return "dead"
    return "system" if name in system else "normal"


async def _row(ask: Ask, name: str, configs: Sequence[TopicConfig]) -> list[object]:
    try:
        offsets = (await topic_offsets(ask.session, name)).values()
    except LedgerMQError:  # created or deleted at this moment, or no name server answers
        offsets = None
    return [
        Link(name, url("/topic", name=name)),
        sum(config.write_queue_nums for config in configs),
        permission(ask, configs[0].perm),
        configs[0].attributes.get("message.type", "NORMAL"),
        None if offsets is None else ask.total(sum(o.max_offset - o.min_offset for o in offsets)),
        moment(max((o.last_update_timestamp for o in offsets or ()), default=0)),
    ]
