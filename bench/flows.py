"""Measures the whole path of a message, from the producer to the consumers, on any kind of side.

Each of these loads fails unless every message has arrived. `p50_us` and `p99_us` are latencies from
send to consumer, or to the acknowledgement if the load only sends.
"""

import math
from dataclasses import replace
from typing import Any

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
        filler = replace(load, client="lean", groups=0, in_flight=_FILL_IN_FLIGHT)
        argv = bench.commands.flow(bench.side, bench.peer, filler, topic, _TIMEOUT_S)
        bench.made[topic] = run_program(argv + flags(warm_up=0), _TIMEOUT_S)["all_messages"]
    count = bench.made[topic]
    if load.client == "lean":
        argv = bench.commands.backlog(bench.side, bench.peer, topic, count, load.variant)
        return _servers(bench, argv)
    argv = bench.commands.python_client("consume", bench.side, bench.peer, load, topic)
    return _client(run_program(argv + flags(count=count), _TIMEOUT_S))


def live(bench: Bench, load: Load) -> Found:
    """Let a Python consumer follow the load generator, which sends at `load.rate`."""
    topic, feed = bench.new_topic(load), replace(load, client="lean", groups=0)
    feeding = bench.commands.flow(bench.side, bench.peer, feed, topic, bench.seconds)
    skip = round(load.rate * bench.commands.warm_up_s(feed))
    count = skip + round(load.rate * bench.seconds)
    reading = bench.commands.python_client("consume", bench.side, bench.peer, load, topic)
    with Program([*feeding, "--pause"], bench.commands.cpu) as feeder:
        feeder.await_word("begin", _TIMEOUT_S)
        with Program(reading + flags(count=count, skip=skip, timed=True)) as reader:
            reader.await_word("begin", _TIMEOUT_S)
            feeder.result(bench.seconds)
            return _client(reader.result(bench.seconds))


def single_sends(bench: Bench, load: Load) -> Found:
    """Send one message at a time with a blocking Python client; then read all of them back."""
    topic = bench.new_topic(load)
    bench.ready_topic(topic, load)
    argv = bench.commands.python_client("send", bench.side, bench.peer, load, topic)
    argv += flags(size=load.size, seconds=bench.seconds, warm_up=bench.commands.warm_up_s(load))
    raw = run_program(argv, bench.seconds)
    check = bench.commands.backlog(bench.side, bench.peer, topic, raw["all_messages"])
    run_program(check, _TIMEOUT_S)
    return _client(raw)


def _servers(bench: Bench, argv: list[str]) -> Found:
    """Run the load generator, and measure the servers between its two pauses."""
    with Program([*argv, "--pause"], bench.commands.cpu) as program:
        program.await_word("begin", _START_S)
        with proc.usage(bench.peer.processes) as used:
            program.proceed()
            program.await_word("end", bench.seconds + _TIMEOUT_S)
        raw = program.result(0)
    found = _client(raw)
    load_cpu_s = raw["cpu_us_per_message"] * raw["messages"] / 1e6
    # NATS and Kafka have a leader per topic or partition.
    leaders = bench.peer.leaders() if bench.side.protocol in {"remoting", "grpc"} else []
    found.add_usage(used, leaders, raw["messages"], load_cpu_s)
    return found


def _client(raw: dict[str, Any]) -> Found:
    values = numbers(raw) | {"load_cpu_us": raw["cpu_us_per_message"]}
    return Found(values, raw.get("errors") or {}, {"load": raw})
