"""Measures the whole path of a message, from the producer to the consumers, on any kind of side.

Each of these loads fails unless every message has arrived. `p50_us` and `p99_us` are latencies from
send to consumer, or to the acknowledgement if the load only sends.
"""

import math
from dataclasses import replace

from ledgermq.base.net.open_files import raise_file_limit

from . import proc
from .programs import Program, flags
from .programs import run as run_program
from .shapes import Load
from .started import Bench, Found, numbers

# Longest time for filling or reading a backlog, or for the consumers to catch up.
_TIMEOUT_S = 120.0
# Longest time for the start and the warm-up of a load; a thousand consumers may need minutes.
_START_S = 600.0
_FILL_IN_FLIGHT = 512
# Waiting consumers are measured so much longer, because their calls repeat only every 5 to 30 s.
_IDLE_TIMES = 4


def flow(bench: Bench, load: Load) -> Found:
    """Send and consume at once with the load generator."""
    topic = bench.new_topic(load)
    return _servers(bench, bench.commands.flow(bench.side, bench.peer, load, topic, bench.seconds))


def fleet(bench: Bench, load: Load) -> Found:
    """Send, consume and acknowledge with many clients; see `load/fleet.go`."""
    raise_file_limit()
    seconds = math.ceil(bench.seconds * _IDLE_TIMES) if load.idle else bench.seconds
    return _servers(bench, bench.commands.fleet(bench.peer, load, bench.new_topic(load), seconds))


def backlog(bench: Bench, load: Load) -> Found:
    """Read `load.count` messages from the page cache, with a new consumer group."""
    topic = f"backlog-{load.count}-{load.size}"
    if topic not in bench.made:
        filler = replace(load, groups=0, in_flight=_FILL_IN_FLIGHT)
        argv = bench.commands.flow(bench.side, bench.peer, filler, topic, _TIMEOUT_S)
        bench.made[topic] = run_program(argv + flags(warm_up=0), _TIMEOUT_S)["all_messages"]
    argv = bench.commands.backlog(bench.side, bench.peer, topic, bench.made[topic], load.variant)
    return _servers(bench, argv)


def _servers(bench: Bench, argv: list[str]) -> Found:
    """Run the load generator, and measure the servers between its two pauses."""
    with Program([*argv, "--pause"], bench.commands.cpu) as program:
        program.await_word("begin", _START_S)
        with proc.usage(bench.peer.processes) as used:
            program.proceed()
            program.await_word("end", bench.seconds + _TIMEOUT_S)
        raw = program.result(0)
    found = Found(numbers(raw), raw.get("errors") or {}, {"load": raw})
    load_cpu_s = raw["cpu_us_per_message"] * raw["messages"] / 1e6
    # NATS has a leader for each stream.
    leaders = bench.peer.leaders() if bench.side.protocol in {"remoting", "grpc"} else []
    found.add_usage(used, leaders, raw["messages"], load_cpu_s)
    return found
