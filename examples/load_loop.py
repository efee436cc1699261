"""Send messages continuously from several workers; print successes and failures each second.

Kill the leader while it runs and watch the sends continue. The name server is that of --nameserver
or NAMESRV_ADDR, else localhost:9876.
"""

import argparse
import asyncio
import contextlib
import signal
import sys
import time
from pathlib import Path
from typing import BinaryIO

import msgspec

from ledgermq import ClientError, Producer, SendResult

TOPIC, TAG, BODY = "TopicTest", "TagA", "Test"
# Prevents a busy loop when sends fail immediately.
PAUSE_AFTER_FAILURE_S = 0.1
# Records are written in batches, to leave the CPU to the brokers under test.
RECORD_EVERY_S = 0.05


class Load:
    """Sends messages and counts the results, per second and in total.

    Args:
        record: receives a JSON line for each acknowledged message.
    """

    def __init__(self, record: BinaryIO | None) -> None:
        self.successes = self.failures = 0
        self.all_successes = self.all_failures = 0
        self._last_error = ""
        self._record = record

    async def work(self, producer: Producer) -> None:
        """Send messages one after the other."""
        while True:
            try:
                result = await producer.send(TOPIC, BODY, tag=TAG)
            except ClientError as e:
                self.failures += 1
                self._last_error = str(e)
                await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
            else:
                self.successes += 1
                if self._record:
                    self._record.write(msgspec.json.encode(as_json(result)) + b"\n")

    async def write_record(self) -> None:
        """Flush the record regularly, so that it can be read during the run."""
        while self._record:
            await asyncio.sleep(RECORD_EVERY_S)
            self._record.flush()

    async def report(self) -> None:
        """Print the counts of each second."""
        try:
            while True:
                await asyncio.sleep(1)
                self._print_second()
        finally:
            self._print_second()

    def _print_second(self) -> None:
        line = f"{time.strftime('%H:%M:%S')} success {self.successes} failure {self.failures}"
        print(f"{line} ({self._last_error})" if self._last_error else line, flush=True)
        self.all_successes += self.successes
        self.all_failures += self.failures
        self.successes = self.failures = 0
        self._last_error = ""


def as_json(result: SendResult) -> dict[str, str | int]:
    """Return where a message was stored and when it was acknowledged, to check it later."""
    return {
        "timeMs": time.time_ns() // 1_000_000,
        "topic": result.queue.topic,
        "brokerName": result.queue.broker_name,
        "queueId": result.queue.queue_id,
        "queueOffset": result.queue_offset,
        "msgId": result.msg_id,
        "offsetMsgId": result.offset_msg_id,
        "body": BODY,
    }


async def run(nameserver: str | None, workers: int, seconds: float | None, load: Load) -> None:
    """Send for `seconds`, or until SIGTERM or Ctrl-C."""
    task = asyncio.current_task()
    if task is not None:
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    async with Producer("please_rename_unique_group_name", nameserver) as producer:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
                for _ in range(workers):
                    group.create_task(load.work(producer))
                group.create_task(load.report())
                group.create_task(load.write_record())


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nameserver", help="host:port, several joined by ';'")
    parser.add_argument("--workers", type=int, default=10, help="sends at the same time")
    parser.add_argument("--seconds", type=float, help="duration of the run")
    parser.add_argument(
        "--record", type=Path, help="append a JSON line for each acknowledged message"
    )
    return parser.parse_args()


def main() -> int:
    """Run; returns the exit code."""
    options = arguments()
    with contextlib.ExitStack() as stack:
        record: BinaryIO | None = None
        if options.record:
            record = stack.enter_context(options.record.open("ab"))
        load = Load(record)
        try:
            asyncio.run(run(options.nameserver, options.workers, options.seconds, load))
        except ClientError as e:
            print(e, file=sys.stderr)
            return 1
        except KeyboardInterrupt, asyncio.CancelledError:
            pass
    print(f"all: success {load.all_successes} failure {load.all_failures}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
