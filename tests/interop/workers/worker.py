"""The worker of `libraries.py` for Python: python worker.py HOST:PORT."""

import json
import sys
import threading
import time
from collections import Counter
from typing import Any

import rocketmq
from rocketmq.v5.util.misc import Misc

# The client would look up the route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")

CONFIG = rocketmq.ClientConfiguration(sys.argv[1], rocketmq.Credentials(), request_timeout=10)
consumers: dict[str, Any] = {}
output = threading.Lock()


def report(event: str, step: str, text: str = "") -> None:
    line = json.dumps({"event": event, "step": step, "text": text, "ms": int(time.time() * 1000)})
    with output:
        print(line, flush=True)


class Handler(rocketmq.MessageListener):
    def __init__(self, name: str) -> None:
        self.name, self.deliveries = name, Counter[str]()

    def consume(self, message: Any) -> Any:
        body = message.body.decode()
        pause_ms, failures = map(int, body.split()[2:])
        report("begin", self.name, body)
        time.sleep(pause_ms / 1000)
        self.deliveries[body] += 1
        fails = self.deliveries[body] <= failures
        report("abort" if fails else "done", self.name, body)
        return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS


def receive(consumer: Any, handler: Handler) -> None:
    while True:
        for message in consumer.receive(16, 30) or []:
            handler.consume(message)
            consumer.ack(message)


def start(kind: str, name: str, topic: str, prefetch: str) -> None:
    handler, wanted = Handler(name), {topic: rocketmq.FilterExpression()}
    cache = {"max_cache_message_count": int(prefetch)}
    if kind == "push":
        consumers[name] = rocketmq.PushConsumer(CONFIG, topic, handler, wanted, **cache)
    elif kind == "lite":
        consumers[name] = rocketmq.LitePushConsumer(CONFIG, topic, topic, handler, **cache)
    else:
        consumers[name] = rocketmq.SimpleConsumer(CONFIG, topic, wanted)
    consumers[name].startup()
    if kind == "simple":
        threading.Thread(target=receive, args=(consumers[name], handler), daemon=True).start()


def run(step: str, label: str, name: str, *arguments: str) -> None:
    try:
        if step == "close":
            consumers[name].shutdown()
        elif step.endswith("subscribe"):
            for key in arguments:
                getattr(consumers[name], f"{step}_lite")(key)
        else:
            start(step, name, *arguments)
    except Exception as e:  # noqa: BLE001 - the test names it
        report("failed", label, repr(e))
    report("end", label)


for line in sys.stdin:
    thread = threading.Thread(target=run, args=line.split(), daemon=True)
    thread.start()
    if not line.startswith("close"):
        thread.join()
