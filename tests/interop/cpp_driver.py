"""Runs steps in order with the C++ client, as go/main.go does with the Go client.

python cpp_driver.py NAME_SERVER STEP STEP …

With the single step "-", the steps are read line by line from standard input and run concurrently.
"""

import itertools
import json
import os
import sys
import threading
import time
from typing import Any

from rocketmq.client import Message, Producer, PushConsumer, SendStatus

PATIENCE_S = 30
SEND_PAUSE_S = 0.04
# A send fails at once, without a request, while the client's heartbeat thread connects to a broker.
# The first heartbeat comes 10 ms after the start; before the first send it knows no broker.
FIRST_HEARTBEAT_S = 0.2
# With PYTHONUNBUFFERED, the long lines of two threads would mix in the pipe.
OUTPUT = threading.Lock()


class Step:
    """One argument: "name,key=value,key=value"."""

    def __init__(self, text: str, name_server: str) -> None:
        self.name, *options = text.split(",")
        self.options = dict(option.split("=", 1) for option in options)
        self.label = self.options.get("as", self.name)
        self.name_server = name_server
        self.count = int(self.options.get("count", 0))

    def run(self) -> None:
        try:
            (consume if self.name in {"consume", "read"} else send)(self)
        except Exception as e:  # noqa: BLE001 - the others run all the same
            self.report("failed", error=repr(e))

    def report(self, event: str, **fields: Any) -> None:
        """One JSON object on a new line: another thread may have printed half a traceback."""
        line = json.dumps({"event": event, "step": self.label, **fields})
        with OUTPUT:
            sys.stdout.write(f"\n{line}\n")
            sys.stdout.flush()


def send(step: Step) -> None:
    """Options: topic, count."""
    producer = Producer("interop_producer")
    producer.set_namesrv_addr(step.name_server)
    _sign(producer)
    producer.start()
    time.sleep(FIRST_HEARTBEAT_S)
    messages = [_message(step, i) for i in range(step.count)]
    match step.name:
        case "produce":
            for message in messages:
                _sent(step, producer.send_sync(message))
        case "async":
            _send_async(step, producer, messages)
        case "oneway":
            for message in messages:
                producer.send_oneway(message)
        case "batch":
            _sent(step, producer.send_batch(messages))
        case "send":
            _send_steadily(step, producer)
    producer.shutdown()


def _sign(client: Producer | PushConsumer) -> None:
    """Sign the requests if the environment has the keys of an account."""
    if access_key := os.environ.get("LEDGERMQ_ACCESS_KEY"):
        client.set_session_credentials(access_key, os.environ["LEDGERMQ_SECRET_KEY"], "")


def _message(step: Step, i: int) -> Message:
    message = Message(step.options["topic"])
    message.set_body(f"{step.label}-{i}")
    message.set_tags("TagA")
    message.set_keys(f"key{i}")
    return message


def _sent(step: Step, result: Any) -> None:
    step.report("sent", ok=result.status == SendStatus.OK)


def _send_steadily(step: Step, producer: Producer) -> None:
    for i in itertools.count():
        try:
            status = producer.send_sync(_message(step, i)).status
        except Exception as e:  # noqa: BLE001 - the next send may succeed
            status = e
        if status == SendStatus.OK:
            step.report("acked", body=f"{step.label}-{i}")
        else:
            step.report("error", error=repr(status))
        time.sleep(SEND_PAUSE_S)


def _send_async(step: Step, producer: Producer, messages: list[Message]) -> None:
    answers = threading.Semaphore(0)

    def succeeded(result: Any) -> None:
        _sent(step, result)
        answers.release()

    def failed(error: Exception) -> None:
        step.report("error", error=repr(error))
        answers.release()

    for message in messages:
        producer.send_async(message, succeeded, failed)
    _wait_for(answers, len(messages))


def consume(step: Step) -> None:
    """Until `count` messages came; 0: for ever.

    Options: topic, group, count, orderly, fail=once, hang=KEY.
    """
    got = threading.Semaphore(0)

    def received(message: Any) -> None:
        texts = {"body": message.body, "tags": message.tags, "keys": message.keys}
        fields = {name: text.decode() for name, text in texts.items()}
        step.report("received", offset=message.queue_offset, **fields)
        got.release()
        if fields["keys"] == step.options.get("hang"):
            threading.Event().wait()
        if step.options.get("fail") == "once" and not message.reconsume_times:
            raise ValueError("the first delivery fails")

    consumer = PushConsumer(step.options["group"], orderly="orderly" in step.options)
    consumer.set_namesrv_addr(step.name_server)
    _sign(consumer)
    consumer.set_instance_name(f"{step.label}-{time.time_ns()}")
    consumer.subscribe(step.options["topic"], received)
    consumer.start()
    if not step.count:
        threading.Event().wait()
    _wait_for(got, step.count)
    consumer.shutdown()


def _wait_for(events: threading.Semaphore, count: int) -> None:
    for i in range(count):
        if not events.acquire(timeout=PATIENCE_S):
            raise TimeoutError(f"{i} of {count} after {PATIENCE_S} s")


if __name__ == "__main__":
    if sys.argv[2] == "-":
        for line in sys.stdin:
            threading.Thread(target=Step(line.strip(), sys.argv[1]).run, daemon=True).start()
    else:
        for text in sys.argv[2:]:
            Step(text, sys.argv[1]).run()
