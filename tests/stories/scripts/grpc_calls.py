"""The calls of a script with the official gRPC client. They block."""

import json
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import chain, repeat
from typing import Any

from tests.stories import grpc_program
from tests.stories.grpc_program import CONFIG
from tests.stories.programs import StepError

from .other_workers import OtherWorker
from .sends import labels
from .transcript import Transcript, fields, number
from .worker import FOREVER_S

rocketmq = vars(grpc_program)["rocketmq"]
_FIELDS = "topic tag message_group lite_topic priority delivery_attempt message_type corrupted"
_SQL = 2
_LEASE_S, _QUIET_S = 10, 5


@contextmanager
def _running(client: Any) -> Iterator[Any]:
    try:
        client.startup()
        yield client
    except Exception as e:  # its errors have no common class
        raise StepError(repr(e)) from e
    finally:
        if client.is_running:
            client.shutdown()


def _view(out: Transcript, one: Any) -> str:
    own = sorted(pair for pair in one.properties.items() if pair[0].islower())
    view = [number(one), *fields(one, _FIELDS).values(), sorted(one.keys), own]
    is_first = out.is_first_id(number(one), one.message_id)
    return str([*view, zlib.crc32(one.body), is_first, bool(one.delivery_timestamp)])


def _message(topic: str, value: Any, options: dict[str, Any]) -> Any:
    message, own = rocketmq.Message(), labels(value[0])
    message.topic, message.body, message.tag = topic, json.dumps(value).encode(), own["tag"] or "c"
    for key in own["keys"]:
        message.keys = key
    for pair in own["properties"].items():
        message.add_property(*pair)
    for name, option in options.items():
        if name == "delay":
            time.sleep(1 - time.time() % 1)  # the client takes whole seconds
            message.delivery_timestamp = int(time.time()) + option
        else:
            setattr(message, name, option)
    return message


def send(out: Transcript, topic: str, via: str, values: list[Any], options: Any) -> None:
    class Checker(rocketmq.TransactionChecker):  # type: ignore[misc,name-defined]
        def check(self, message: Any) -> Any:
            out.add("check", _view(out, message))
            return getattr(
                rocketmq.TransactionResolution, "COMMIT" if via == "checked" else "ROLLBACK"
            )

    with _running(rocketmq.Producer(CONFIG, (topic,), Checker())) as producer:
        for value in values:
            transaction = None if via in {"send", "recall"} else producer.begin_transaction()
            receipt = producer.send(_message(topic, value, options), transaction)
            out.add("same id", out.is_first_id(value[0], receipt.message_id))
            if via == "recall":
                producer.recall_message(topic, receipt.recall_handle)
            elif via in {"commit", "rollback"}:
                getattr(transaction, via)()
        time.sleep(10 * (via in {"checked", "denied"}))


def _subscription(options: dict[str, Any]) -> dict[str, Any]:
    (topic, tags), *_ = options["topics"].items()
    return {
        topic: rocketmq.FilterExpression(*(options["sql"], _SQL) if "sql" in options else [tags])
    }


def receive(out: Transcript, options: dict[str, Any], bad: list[int], times: int) -> None:
    """Take all messages. Return a bad one `times` times; with 0, extend its lease and work on."""
    seen, most = list[str](), 1 if "ordered" in options else 16
    made = rocketmq.SimpleConsumer(CONFIG, options["group"], _subscription(options), 1)
    works_s = chain([_LEASE_S + 1], repeat(3))  # the first work outlasts the lease of `receive`
    with _running(made) as consumer:
        # With several queues, an empty response says nothing about the others.
        end_s = time.monotonic() + _QUIET_S
        while time.monotonic() < end_s:
            kept, messages = [], consumer.receive(most, _LEASE_S)
            seen += (_view(out, one) for one in messages[:most])
            for one in messages:
                if number(one) in bad and one.delivery_attempt <= times:
                    consumer.change_invisible_duration(one, 1)
                elif number(one) in bad and not times:
                    for seconds in 2, FOREVER_S:
                        consumer.change_invisible_duration(one, seconds)
                    kept.append(one)
                else:
                    consumer.ack(one)
            time.sleep(next(works_s) if kept else 0)
            for one in kept:
                consumer.ack(one)
            end_s = time.monotonic() + _QUIET_S if messages else end_s
    out.add("received", sorted(seen))


def push(worker: OtherWorker, options: dict[str, Any]) -> Callable[[], None]:
    """Start a push consumer, and return its stop. Handlers that hang end before it."""
    stopping, stack = threading.Event(), ExitStack()

    class Handler(rocketmq.MessageListener):  # type: ignore[misc,name-defined]
        def consume(self, one: Any) -> Any:
            is_first = worker.out.is_first_id(number(one), one.message_id)
            key = one.lite_topic or ("ordered" in options and one.message_group)
            worker.see(f"{key if key and is_first else ''}|{_view(worker.out, one)}")
            if number(one) in worker.bad and one.delivery_attempt <= worker.times:
                if worker.trouble != "hang":
                    return rocketmq.ConsumeResult.FAILURE
                stopping.wait()
            return rocketmq.ConsumeResult.SUCCESS

    if "keys" in options:
        made = rocketmq.LitePushConsumer(CONFIG, options["group"], *options["topics"], Handler())
    else:
        made = rocketmq.PushConsumer(CONFIG, options["group"], Handler(), _subscription(options))
    stack.enter_context(_running(made))
    for key in options.get("keys", ()):
        made.subscribe_lite(key)
    stack.callback(time.sleep, 5 * (worker.trouble == "hang"))
    stack.callback(stopping.set)
    return stack.close
