"""What every page says above its content: which parts of the cluster do not answer."""

from ledgermq.dashboard.routes import Ask
from ledgermq.dashboard.view import Notice


def notices(ask: Ask) -> list[Notice]:
    """Return a notice for the name server, and for groups without a leader or with a slow one."""
    found = []
    if ask.watch.problem is not None:
        found.append(Notice(ask.t("name_server_silent"), "bad", str(ask.watch.problem)))
    if leaderless := ask.watch.leaderless():
        text = ask.t("no_leader", groups=", ".join(leaderless))
        found.append(Notice(text, "bad", ask.t("no_leader_next")))
    if slow := ask.watch.with_slow_leader():
        text = ask.t("slow_leader", groups=", ".join(slow))
        found.append(Notice(text, "warn", ask.t("slow_leader_next")))
    return found
