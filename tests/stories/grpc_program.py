"""A program with the official gRPC client: `send TOPIC TAG`, or `consume GROUP TOPICS TAGS`.

It prints an empty line after its start and after each send, and the body of each handled message.
Its input has the bodies to send; the end of the input stops it.
"""

import os
import sys
from typing import Any

sys.path.insert(0, os.environ["GRPC_PYTHON"])
if __name__ == "__main__":
    os.getpid = lambda: 1  # as in a container

import rocketmq
from rocketmq.v5.util.misc import Misc

# The client would look up the route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
CONFIG = rocketmq.ClientConfiguration(
    f"127.0.0.1:{os.environ['PROXY_PORT']}", rocketmq.Credentials(), request_timeout=30
)


class Handler(rocketmq.MessageListener):  # type: ignore[misc]
    def consume(self, message: Any) -> Any:
        os.write(1, message.body + b"\n")
        return rocketmq.ConsumeResult.SUCCESS


def send(topic: str, tag: str) -> None:
    producer = rocketmq.Producer(CONFIG, (topic,))
    producer.startup()
    print(flush=True)
    for line in sys.stdin:
        message = rocketmq.Message()
        message.topic, message.tag, message.body = topic, tag, line.strip().encode()
        message.add_property(tag, "1")
        try:
            producer.send(message)
            print(flush=True)
        except Exception as e:  # noqa: BLE001 - the story names it
            print(" ".join(repr(e).split()), flush=True)


def consume(group: str, topics: str, tags: str) -> None:
    wanted = {topic: rocketmq.FilterExpression(tags) for topic in topics.split(",")}
    consumer = rocketmq.PushConsumer(CONFIG, group, Handler(), wanted)
    consumer.startup()
    os.write(1, b"\n")
    sys.stdin.read()
    consumer.shutdown()


if __name__ == "__main__":
    (send if sys.argv[1] == "send" else consume)(*sys.argv[2:])
    os._exit(0)
