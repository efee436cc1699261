"""Runs loads on a running side and measures their values.

Values by name: `per_s`, `p50_us` ... of the load program; `leader_cpu_us`, `follower_cpu_us`,
`proxy_cpu_us` and `all_cpu_us` per message; `proxy_mb`, a proxy's memory after the load;
`load_cpu_us` of the load program; `jit_cpu` and `others_cpu`, the cores that JIT compilers and
other programs used; `gap_ms`, `start_s`, `pss_mb`, `leader_peak_mb`; those of `outages.py`.
"""

import time
from collections.abc import Callable

from . import flows, proc
from .programs import LoadError, Program
from .programs import run as run_program
from .shapes import Load
from .started import PROXY, Bench, Found, numbers

# From the start of a load to the kill of the leader; by then all connections are sending.
BEFORE_KILL_S = 3.0
OUTAGE_S = 10.0
# From the start to the measurement of idle memory, after registrations and the first checks.
SETTLE_S = 5.0
CONSUME_TIMEOUT_S = 120.0
# Share of a load after which memory is measured: still busy, and close to its maximum.
_MEMORY_AT = 0.8


def measure(bench: Bench, load: Load) -> Found:
    """Run one load.

    Raises:
        LoadError: a program failed.
        PeerError: the side does not answer.
    """
    return _KINDS[load.kind](bench, load)


# --- sends ------------------------------------------------------------------------------------


def _send(bench: Bench, load: Load) -> Found:
    bench.ready_topic(load.name, load)
    argv = bench.commands.send(bench.side, bench.peer, load, load.name, bench.seconds)
    warm_up_s = bench.commands.warm_up_s
    with proc.usage(bench.peer.processes) as used, _program(bench, argv) as program:
        raw = program.result(bench.seconds + warm_up_s)
    found = Found(numbers(raw), raw.get("errors") or {}, {"load": raw})
    # The servers' use includes the warm-up.
    sent = raw["all_messages"]
    if raw["messages"]:
        found.add_usage(used, _leaders(bench, load.name), sent, raw["cpu_s"])
    if PROXY in bench.peer.processes:
        found.values["proxy_mb"] = proc.memory(bench.peer.processes[PROXY]).without_files / 1e6
        _check_stored(bench, load, sent)
    return found


def _archive(bench: Bench, load: Load) -> Found:
    """Send; the servers' CPU time also covers the uploads that follow the last send."""
    bench.ready_topic(load.name, load)
    argv = bench.commands.send(bench.side, bench.peer, load, load.name, bench.seconds)
    with proc.usage(bench.peer.processes) as used, _program(bench, argv) as program:
        raw = program.result(bench.seconds + bench.commands.warm_up_s)
        bench.peer.wait_for_uploads()
    found, leader = Found(numbers(raw), raw.get("errors") or {}, {"load": raw}), bench.peer.leader()
    found.add_usage(used, [leader], raw["all_messages"], raw["cpu_s"])
    found.values["leader_peak_mb"] = proc.peak_bytes(bench.peer.processes[leader]) / 1e6
    return found


def _check_stored(bench: Bench, load: Load, sent: int) -> None:
    """Fail unless the brokers have all messages that a proxy has acknowledged."""
    bench.made[load.name] += sent
    count = bench.made[load.name]
    argv = bench.commands.consume(bench.peer, Load("check", count=count), load.name)
    stored = run_program(argv, CONSUME_TIMEOUT_S)["messages"]
    if stored < count:
        raise LoadError(f"the proxy acknowledged {count} messages, but the brokers have {stored}")


def _leader(bench: Bench, topic: str) -> str:
    """Return the name of the process that accepts the topic's messages."""
    if bench.side.protocol == "nats":
        return str(bench.peer.stream_leader(topic))
    return str(bench.peer.leader())


def _leaders(bench: Bench, topic: str) -> list[str]:
    """Return the same for a side that may have several groups."""
    if bench.side.protocol == "remoting":
        return list(bench.peer.leaders())
    return [_leader(bench, topic)]


# --- starts, failures and memory --------------------------------------------------------------


def _failover(bench: Bench, load: Load) -> Found:
    """Kill the leader under load; a group's last load, because the side is broken afterwards."""
    bench.ready_topic(load.name, load)
    argv = bench.commands.outage(bench.peer, load, load.name, OUTAGE_S)
    with _program(bench, argv) as program:
        time.sleep(BEFORE_KILL_S)
        bench.peer.kill9(_leader(bench, load.name))
        raw = program.result(OUTAGE_S)
    gap_ms = raw["outage"]["longest_gap_ms"]
    return Found({"gap_ms": float(gap_ms)}, {}, {"load": raw})


def _outages(bench: Bench, load: Load) -> Found:
    from . import outages  # noqa: PLC0415 - it needs the tests' clients

    values, figures = outages.measure(bench.peer, bench.folder, load)
    return Found(values, {}, {"clients": figures})


def _start(bench: Bench, _: Load) -> Found:
    return Found({"start_s": bench.peer.start_s})


def _memory(bench: Bench, load: Load) -> Found:
    """Measure the memory of all processes, idle or near the end of a load."""
    if load.connections == 1:
        time.sleep(SETTLE_S)
        return _pss(bench)
    bench.ready_topic(load.name, load)
    seconds = bench.seconds * 2
    argv = bench.commands.send(bench.side, bench.peer, load, load.name, seconds)
    sent = 0
    while True:
        with _program(bench, argv) as program:
            time.sleep(seconds * _MEMORY_AT)
            found = _pss(bench)
            raw = program.result(seconds)
        sent += raw["messages"]
        if sent >= load.count:
            break
        if not raw["messages"]:
            raise LoadError(f"no messages could be sent: {raw}")
    found.values["messages"] = float(sent)
    found.raw["load"] = raw
    found.errors = raw.get("errors") or {}
    return found


def _pss(bench: Bench) -> Found:
    by_process = {name: proc.memory(pid) for name, pid in bench.peer.processes.items()}
    bytes_ = sum(m.without_files for m in by_process.values())
    mb = {name: round(m.without_files / 1e6, 1) for name, m in by_process.items()}
    return Found({"pss_mb": bytes_ / 1e6}, {}, {"pss_mb": mb})


# --- helpers ----------------------------------------------------------------------------------


def _program(bench: Bench, argv: list[str]) -> Program:
    return Program(argv, bench.commands.cpu)


_KINDS: dict[str, Callable[[Bench, Load], Found]] = {
    "send": _send,
    "archive": _archive,
    "flow": flows.flow,
    "fleet": flows.fleet,
    "backlog": flows.backlog,
    "failover": _failover,
    "outages": _outages,
    "start": _start,
    "memory": _memory,
}
