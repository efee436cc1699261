"""Sends by ledgermq's own client in one process, with the flags and JSON of the other programs.

python -m bench.python_load --name-server H:P --topic T --connections 64 --seconds 5
"""

import asyncio
import json
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator

import click

from ledgermq import ClientError, Producer, SendManyFailed

from .latency import percentiles

GROUP = "bench_python"
# Prevents a busy loop when sends fail at once.
PAUSE_AFTER_FAILURE_S = 0.05


class Sends:
    """Counts and latencies of the measured time, without sends that began in the warm-up."""

    def __init__(self, warm_up_s: float, seconds: float) -> None:
        self.begin = time.perf_counter() + warm_up_s
        self.end = self.begin + seconds
        self.messages = 0
        self.latencies_s: list[float] = []
        self.errors: Counter[str] = Counter()
        self.last = self.begin

    def over(self) -> bool:
        """Whether the measured time is over, so that no further send may begin."""
        return time.perf_counter() >= self.end

    def note(self, started: float, messages: int, *, timed: bool = True) -> None:
        """Count acknowledged messages of one send; `timed`: also record its latency."""
        now = time.perf_counter()
        if started >= self.begin:
            self.messages += messages
            self.last = now
            if timed:
                self.latencies_s.append(now - started)

    def fail(self, error: Exception) -> None:
        """Count a failed send."""
        self.errors[f"{type(error).__name__}: {error}"[:120]] += 1

    def report(self) -> dict[str, object]:
        """Return the result in the format of all load programs."""
        seconds = self.last - self.begin
        return {
            "messages": self.messages,
            "seconds": round(seconds, 3),
            "per_s": round(self.messages / seconds, 1) if seconds > 0 else 0.0,
            **percentiles(self.latencies_s),
            "errors": dict(self.errors),
            "cpu_s": round(time.process_time(), 3),
        }


async def keep_sending(sends: Sends, send: Callable[[], Awaitable[object]], messages: int) -> None:
    """Send one message after the other until the time is over."""
    while not sends.over():
        started = time.perf_counter()
        try:
            await send()
        except ClientError as e:
            sends.fail(e)
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
        else:
            sends.note(started, messages)


async def keep_streaming(
    sends: Sends, producer: Producer, topic: str, body: bytes, in_flight: int
) -> None:
    """Send with a window of `in_flight` unanswered messages.

    The window is always full, so as many sends end in the measured time as begin in it. Latencies
    are not measured.
    """

    def bodies() -> Iterator[bytes]:
        while not sends.over():
            yield body
            sends.note(time.perf_counter(), 1, timed=False)

    try:
        await producer.send_many(topic, bodies(), in_flight=in_flight)
    except SendManyFailed as e:
        failed = [r for r in e.results if isinstance(r, ClientError)]
        sends.messages -= len(failed)
        for error in failed:
            sends.fail(error)


async def run_sends(
    name_server: str, topic: str, workers: int, in_flight: int, batch: int, size: int, sends: Sends
) -> dict[str, object]:
    """Send until the time is over."""
    body = b"x" * size
    bodies = [body] * batch
    async with Producer(GROUP, name_server, compress=False) as producer:

        def send() -> Awaitable[object]:
            if batch > 1:
                return producer.send_batch(topic, bodies)
            return producer.send(topic, body)

        if in_flight > 1:
            await keep_streaming(sends, producer, topic, body, in_flight)
            return sends.report()
        async with asyncio.TaskGroup() as group:
            for _ in range(workers):
                group.create_task(keep_sending(sends, send, batch))
    return sends.report()


@click.command(help=__doc__)
@click.option("--name-server", required=True, help="host:port")
@click.option("--topic", required=True)
@click.option(
    "--connections", default=1, show_default=True, help="tasks that each send one at a time"
)
@click.option("--in-flight", default=1, show_default=True, help="above 1: unanswered messages")
@click.option("--batch", default=1, show_default=True, help="messages per request")
@click.option("--size", default=128, show_default=True, help="bytes of a body")
@click.option("--seconds", default=5.0, show_default=True)
@click.option("--warm-up", default=1.0, show_default=True, help="seconds before the measurement")
@click.option("--tls", is_flag=True, help="use TLS where the servers have it")
def main(
    name_server: str,
    topic: str,
    connections: int,
    in_flight: int,
    batch: int,
    size: int,
    seconds: float,
    warm_up: float,
    tls: bool,
) -> None:
    """Send for some seconds."""
    if tls:
        os.environ.update({"tls.server.mode": "permissive"})
    sends = Sends(warm_up, seconds)
    try:
        sending = run_sends(name_server, topic, connections, in_flight, batch, size, sends)
        click.echo(json.dumps(asyncio.run(sending)))
    except ClientError as e:
        raise click.ClickException(str(e)) from None


if __name__ == "__main__":
    main()
