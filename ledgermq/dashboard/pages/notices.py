"""What every page says above its content: which parts of the cluster do not answer."""

from ledgermq.dashboard import links
from ledgermq.dashboard.routes import Ask
from ledgermq.dashboard.view import Notice


def notices(ask: Ask, *, of_groups: bool = True) -> list[Notice]:
    """Return a notice for the name server, for partitions, and for missing or slow leaders."""
    found = []
    if ask.watch.problem is not None:
        found.append(Notice(ask.t("name_server_silent"), "bad", str(ask.watch.problem)))
    if cause := ask.watch.refusal():
        found.append(Notice(ask.t("keys_refused", cause=cause), "bad", ask.t("keys_refused_next")))
    if not of_groups:
        return found
    found += [Notice(text) for group in ask.watch.groups() if (text := partition(ask, group))]
    if leaderless := ask.watch.leaderless():
        text = ask.t("no_leader", groups=", ".join(leaderless))
        found.append(Notice(text, "bad", ask.t("no_leader_next")))
    if slow := ask.watch.with_slow_leader():
        text = ask.t("slow_leader", groups=", ".join(slow))
        found.append(Notice(text, "warn", ask.t("slow_leader_next")))
    return found


def partition(ask: Ask, group: str) -> str:
    """Return a sentence about the nodes that do not hear each other; "" if there are none."""
    states = ask.watch.stories[group].links
    parted = links.by_node([ends for ends, state in states.items() if state in links.PARTED])
    parts = [ask.t("cut_off", node=node, peers=", ".join(peers)) for node, peers in parted.items()]
    return ask.t("partition", group=group, parts="; ".join(parts)) if parts else ""
