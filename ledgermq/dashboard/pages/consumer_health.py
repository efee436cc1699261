"""The state of a consumer group, and a card for each of its problems."""

from collections.abc import Iterator, Mapping

from ledgermq.client.admin.findings import GroupFinding, GroupHealth, is_problem
from ledgermq.dashboard.formats import duration
from ledgermq.dashboard.routes import Ask
from ledgermq.dashboard.view import Badge, Card, Code, Facts, Link, Notice, Text, Tone, url
from ledgermq.remoting.bodies.health import GroupReport, Kind, State

_SHOWN_QUEUES = 16
_TONES: dict[str, Tone] = {
    State.STUCK: "bad",
    State.FAILING: "bad",
    State.FALLING_BEHIND: "warn",
    State.CATCHING_UP: "good",
    State.KEEPING_UP: "good",
}


def troubled_groups(reports: Mapping[str, GroupReport]) -> list[str]:
    """Return the consumer groups for which `mqadmin doctor` reports a problem, sorted."""
    return sorted(
        group
        for group, report in reports.items()
        if any(is_problem(report.state, cause.kind) for cause in report.causes)
    )


def state_badge(ask: Ask, health: GroupHealth) -> Badge:
    """Return the state; without members it is a problem only if messages wait."""
    state = health.state if health.state in set(State) else State.UNKNOWN
    text = ask.t(f"state_{state}")
    if health.time_left is not None:
        text = ask.t("state_with_time", state=text, time=duration(health.time_left * 1000))
    if state == State.KEEPING_UP and any(_tone(found.kind) == "bad" for found in health.findings):
        return Badge(text, "warn")
    return Badge(text, _TONES.get(state, "bad" if health.findings else "plain"))


def lag_time(health: GroupHealth) -> str | None:
    """Return the age of the oldest unfinished message, if it is known."""
    return duration(health.lag_time * 1000) if health.lag_time else None


def cause_badges(ask: Ask, health: GroupHealth) -> list[Badge]:
    """Return each kind of problem once."""
    kinds = dict.fromkeys(finding.kind for finding in health.findings)
    return [Badge(_name(ask, kind), _tone(kind)) for kind in kinds]


def finding_cards(ask: Ask, health: GroupHealth) -> Iterator[Card]:
    """Yield the cause, the next step, the place and the stack of each problem."""
    for found in health.findings:
        why, repair = found.cause, found.repair
        if found.kind in set(Kind):
            why, repair = ask.t(f"why_{found.kind}"), ask.t(f"repair_{found.kind}")
        stack = [Text(found.stack)] if found.stack else []
        blocks = [Notice(why, _tone(found.kind), repair), Facts(_place(ask, found)), *stack]
        yield Card(_name(ask, found.kind), blocks)


def _name(ask: Ask, kind: str) -> str:
    return ask.t(f"cause_{kind}") if kind in set(Kind) else kind


def _tone(kind: str) -> Tone:
    return "bad" if is_problem("", kind) and kind != Kind.TOO_SLOW else "warn"


def _place(ask: Ask, found: GroupFinding) -> dict[str, object]:
    t, facts = ask.t, dict[str, object]()
    if found.message_id:
        facts[t("message_id")] = Code(found.message_id)
    if found.queues:
        first = found.queues[0]
        topic, broker, queue_id = first.topic, first.broker_name, first.queue_id
        ids = sorted(queue.queue_id for queue in found.queues)
        shown = ", ".join(map(str, ids[:_SHOWN_QUEUES])) + " …" * (len(ids) > _SHOWN_QUEUES)
        if found.message_id and found.offset is not None:
            to = url("/message", topic=topic, broker=broker, queue=queue_id, offset=found.offset)
            facts[t("message_id")] = Link(found.message_id, to)
        facts[t("queues")] = f"{topic}, {broker}: {shown}"
    left = found.time_left
    return facts | {
        name: value
        for name, value in (
            (t("keys"), found.keys),
            (t("stuck_keys"), [Code(key) for key in found.stuck_keys]),
            (t("message_age"), found.age and duration(found.age * 1000)),
            (t("deliveries_failed"), found.failures),
            (
                t("removed_in"),
                left is not None and (duration(left * 1000) if left else t("any_time")),
            ),
            (t("client"), [Code(client) for client in found.clients]),
            (t("evidence"), found.detail),
        )
        if value
    }
