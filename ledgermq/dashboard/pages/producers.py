"""The connected producers."""

from ledgermq.base import budget
from ledgermq.client.admin.connections import producers_at
from ledgermq.dashboard.formats import moment
from ledgermq.dashboard.routes import Ask, page
from ledgermq.dashboard.view import Card, Code, Column, Empty, Page, Table
from ledgermq.remoting.bodies.consumer import ProducerInfo
from ledgermq.remoting.client_versions import version_text


@page("/producers", every_s=5.0)
async def producers(ask: Ask) -> Page:
    """Ask every leader; a producer is connected to each broker that it sends to."""
    t = ask.t
    # "group client" -> the client.
    found: dict[str, ProducerInfo] = {}
    for table in (await ask.session.at_leaders(producers_at)).values():
        for group, members in table.items():
            found |= {f"{group} {member.client_id}": member for member in members}
            await budget.pause()
    shown, pager = ask.page_of("/producers", sorted(ask.matching(found)))
    rows = [
        [names.partition(" ")[0], Code(p.client_id), Code(p.remote_ip),
         f"{p.language} {version_text(p.version)}", moment(p.last_update_timestamp)]
        for names, p in ((names, found[names]) for names in shown)
    ]  # fmt: skip
    columns = [Column(t(name)) for name in ("producer_group", "client", "address", "language",
                                            "last_heartbeat")]  # fmt: skip
    empty = Empty(t("no_producers"), t("no_producers_next"))
    if ask.value("q"):
        empty = Empty(t("nothing_found", text=ask.value("q")))
    search = ask.search(t("search_producers"))
    return Page(
        t("producers"), [search, Card(t("producers"), [Table(columns, rows, empty), pager])]
    )
