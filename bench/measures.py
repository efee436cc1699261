"""Runs loads on a running side and measures their values.

Values by name: `per_s`, `p50_us` ... of the load program; `leader_cpu_us`, `follower_cpu_us`,
`proxy_cpu_us` and `all_cpu_us` per message; `proxy_mb`, a proxy's memory after the load;
`load_cpu_us` of the load program; `jit_cpu` and `others_cpu`, the cores that JIT compilers and
other programs used; `pull_per_s` of a reader during the load; `gap_ms`, `start_s`, `recovery_s`,
`pss_mb`, `largest_mb` of one process, `leader_peak_mb`; those of `outages.py`.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path

from . import flows, proc
from .programs import LoadError, Program
from .programs import run as run_program
from .rows import LAGGED
from .shapes import Load
from .started import PROXY, Bench, Found, numbers

# From the start of a load to the kill of the leader; by then all connections are sending.
BEFORE_KILL_S = 3.0
# Java's group needs 5 to 7 s, with routes polled each second.
OUTAGE_S = 25.0
# From the start to the measurement of idle memory, after registrations and the first checks.
SETTLE_S = 5.0
FILL_S = 5.0
OPEN_S, CALM_S = 2.0, 3.0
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
    if load.topics > 1:
        _open_queues(bench, load)
    argv = bench.commands.send(bench.side, bench.peer, load, load.name, bench.seconds)
    warm_up_s = bench.commands.warm_up_s(load)
    with proc.usage(bench.peer.processes) as used, _program(bench, argv, load) as program:
        raw = program.result(bench.seconds + warm_up_s)
    found = Found(numbers(raw), raw.get("errors") or {}, {"load": raw})
    # The servers' use includes the warm-up; its messages are estimated if they were not reported.
    sent = raw.get("all_messages") or raw["messages"] * (1 + warm_up_s / bench.seconds)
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
    with proc.usage(bench.peer.processes) as used, _program(bench, argv, load) as program:
        raw = program.result(bench.seconds + bench.commands.warm_up_s(load))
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


def _open_queues(bench: Bench, load: Load) -> None:
    """Send to each of the many queues before the measurement, because the first message costs more.

    This also creates the topics; the pause lets both sides register them at their name server.
    """
    argv = bench.commands.send(bench.side, bench.peer, load, load.name, OPEN_S)
    run_program(argv, OPEN_S)
    time.sleep(CALM_S)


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


# --- reads ------------------------------------------------------------------------------------

_FILLED = "filled"
# Consumers that read old messages while others send.
LAGGING_READERS = Load("lagging-readers", kind="consume", connections=4, count=LAGGED, size=1024)


def _consume(bench: Bench, load: Load) -> Found:
    _fill(bench, _FILLED, load.count)
    if load.cold:
        drop_cache(bench.folder)
    argv = bench.commands.consume(bench.peer, load, _FILLED)
    with proc.usage(bench.peer.processes) as used, _program(bench, argv, load) as program:
        raw = program.result(CONSUME_TIMEOUT_S)
    found = Found(numbers(raw), raw.get("errors") or {}, {"load": raw})
    if raw["messages"]:
        found.add_usage(used, _leaders(bench, _FILLED), raw["messages"], raw["cpu_s"])
    if (missing := load.count - raw["messages"]) > 0:
        found.errors["not read"] = missing
    return found


def _fill(bench: Bench, topic: str, count: int, size: int = 128) -> None:
    """Send until the topic has `count` messages to read."""
    filler = Load(topic, connections=8, batch=32, size=size)
    bench.ready_topic(topic, filler)
    while bench.made[topic] < count:
        argv = bench.commands.send(bench.side, bench.peer, filler, topic, FILL_S)
        raw = run_program(argv, FILL_S)
        if not raw["messages"]:
            raise LoadError(f"no messages could be sent for the readers: {raw}")
        bench.made[topic] += raw.get("all_messages") or raw["messages"]


def drop_cache(folder: Path) -> None:
    """Remove the files in a folder from the page cache, except for mapped pages."""
    for path in folder.rglob("*"):
        if not path.is_file() or path.is_symlink():
            continue
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(descriptor)


def _lagging(bench: Bench, load: Load) -> Found:
    """Send at a fixed rate while other clients read old messages."""
    bench.ready_topic(load.name, load)
    _fill(bench, LAGGING_READERS.name, LAGGING_READERS.count, LAGGING_READERS.size)
    if load.cold:
        drop_cache(bench.folder)
    reading = bench.commands.consume(bench.peer, LAGGING_READERS, LAGGING_READERS.name)
    sending = bench.commands.send(bench.side, bench.peer, load, load.name, bench.seconds)
    with _program(bench, sending) as sender, _program(bench, reading) as reader:
        sent = sender.result(bench.seconds + bench.commands.warm_up_s(load))
        read = reader.result(CONSUME_TIMEOUT_S)
    errors = {f"send: {k}": n for k, n in (sent.get("errors") or {}).items()}
    errors |= {f"pull: {k}": n for k, n in (read.get("errors") or {}).items()}
    if (missing := LAGGING_READERS.count - read["messages"]) > 0:
        errors["pull: not read"] = missing
    values = numbers(sent) | {"pull_per_s": float(read["per_s"])}
    return Found(values, errors, {"load": sent, "reader": read})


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
    return Found({"pss_mb": bytes_ / 1e6, "largest_mb": max(mb.values())}, {}, {"pss_mb": mb})


# --- a long log -------------------------------------------------------------------------------


def _grow(bench: Bench, load: Load) -> Found:
    """Fill the log with `load.count` messages; measure the rate of more sends, then memory."""
    _fill(bench, _FILLED, load.count, load.size)
    argv = bench.commands.send(bench.side, bench.peer, load, _FILLED, bench.seconds * 2)
    raw = run_program(argv, bench.seconds * 2)
    bench.made[_FILLED] += raw.get("all_messages") or raw["messages"]
    time.sleep(SETTLE_S)
    found = _pss(bench)
    found.values |= numbers(raw) | {"log_messages": float(bench.made[_FILLED])}
    found.raw["load"] = raw
    return found


def _recover(bench: Bench, _: Load) -> Found:
    """Kill the node, and measure its next start."""
    name = _leader(bench, _FILLED)
    bench.peer.kill9(name)
    return Found({"recovery_s": bench.peer.recovery_s(name)})


# --- the Raft core alone ----------------------------------------------------------------------


def _raft(bench: Bench, load: Load) -> Found:
    argv = bench.commands.raft(bench.side, load, bench.folder, bench.seconds)
    raw = run_program(argv, bench.seconds + 30)
    return Found(numbers(raw), raw.get("errors") or {}, {"load": raw})


# --- helpers ----------------------------------------------------------------------------------


def _program(bench: Bench, argv: list[str], load: Load | None = None) -> Program:
    lean = load is None or load.client == "lean"
    return Program(argv, bench.commands.cpu if lean else None)


_KINDS: dict[str, Callable[[Bench, Load], Found]] = {
    "send": _send,
    "archive": _archive,
    "consume": _consume,
    "flow": flows.flow,
    "fleet": flows.fleet,
    "backlog": flows.backlog,
    "live": flows.live,
    "single-sends": flows.single_sends,
    "lagging": _lagging,
    "failover": _failover,
    "outages": _outages,
    "start": _start,
    "memory": _memory,
    "raft": _raft,
    "grow": _grow,
    "recover": _recover,
}
