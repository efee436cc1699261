"""Stream each session's output to a browser, and resume it on any process of the web server.

python examples/chat_stream.py serve 8001 &
python examples/chat_stream.py serve 8002 &
python examples/chat_stream.py write session-7 "one two three four"
curl -N localhost:8001/session-7                            # Ctrl-C ends it
curl -N localhost:8002/session-7 -H "Last-Event-ID: 1"      # continues with "three"

A session is a name in the lite topic Chat. It costs nothing while nobody writes to it or reads it.
The server listens on this machine only, and lets anyone read any session.
"""

import asyncio
import json
import re
import sys
from contextlib import closing, suppress

from ledgermq import Admin, MessageExt, Producer, SimpleConsumer
from ledgermq.errors import ClientError

TOPIC = "Chat"
OK = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n"


async def write(session: str, text: str) -> None:
    """Send a new session's output, one numbered word in each message."""
    async with Producer("chat") as producer:
        for number, word in enumerate(text.split()):
            await producer.send(TOPIC, json.dumps([number, word]), key=session)


class Server:
    """Subscribes to the sessions of its browsers; the newest reader of a session gets it."""

    def __init__(self, consumer: SimpleConsumer) -> None:
        self._consumer = consumer
        # By session: its browser, and the number of the next word for it.
        self._readers: dict[str, tuple[asyncio.StreamWriter, int]] = {}

    async def forward(self, message: MessageExt) -> None:
        """Pass a message to its browser, unless that has it already."""
        if message.key not in self._readers:
            return  # its next browser says where to continue
        (browser, wanted), (number, word) = self._readers[message.key], message.value
        if number >= wanted:
            self._readers[message.key] = browser, number + 1
            browser.write(f"id: {number}\ndata: {word}\n\n".encode())
            with suppress(ConnectionError):  # it says where to continue when it returns
                await browser.drain()

    async def stream(self, request: asyncio.StreamReader, browser: asyncio.StreamWriter) -> None:
        """Serve one browser until it disconnects."""
        with closing(browser), suppress(ClientError, ConnectionError, EOFError):
            head = (await request.readuntil(b"\r\n\r\n")).decode("latin-1")
            if not (path := re.match(r"GET /([\w-]+) ", head)):
                return
            last = re.search(r"(?im)^last-event-id: *(\d{1,9})", head)
            session, following = path[1], int(last[1]) + 1 if last else 0
            self._readers[session] = browser, following
            browser.write(OK)
            try:
                await self._consumer.subscribe(session, offset=following)
                await request.read(1)
            finally:
                if self._readers.get(session, (None,))[0] is browser:
                    del self._readers[session]
                    await self._consumer.unsubscribe(session)


async def serve(port: int) -> None:
    """Run one process of the web server, until SIGINT or SIGTERM."""
    async with Admin() as admin:
        lite = {"message.type": "LITE", "lite.topic.expiration": "60"}
        await admin.create_topic(TOPIC, attributes=lite)
    consumer = SimpleConsumer("web", TOPIC, keys=[], exclusive=True, deserializer=json.loads)
    server = Server(await consumer.start())
    listener = await asyncio.start_server(server.stream, "127.0.0.1", port)
    print("listening on port", port, flush=True)
    with closing(listener):
        await consumer.serve(server.forward)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", port]:
            asyncio.run(serve(int(port)))
        case ["write", session, text]:
            asyncio.run(write(session, text))
        case _:
            sys.exit(__doc__)
