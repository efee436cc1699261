"""What clients and mqproxy exchange besides messages: settings, heartbeats, thread stacks."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from ledgermq.client.errors import ClientError
from ledgermq.proxy.client_settings import NODE, consumer_settings, producer_settings
from ledgermq.proxy.clients import Client
from ledgermq.proxy.context import Caller
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.names import check_group_name, check_topic_name
from ledgermq.proxy.schema import parse, pb
from ledgermq.proxy.status import Code
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig
from ledgermq.remoting.logger import get_logger

from .receives import subscription_of

log = get_logger(__name__)

# The Node.js client loses settings that arrive before it has all its routes.
_NODE_PAUSES_S: Final = (0.3, 0.7, 2.0)
# Clients wait for their settings before they start, so they get defaults after this time.
_TIMEOUT_MS: Final = 2000
_RETRY_S: Final = 2.0


async def telemetry(caller: Caller, call: Call) -> None:
    """Serve a stream for the client's whole life: its settings come, brokers' requests go."""
    client: Client | None = None
    resending: asyncio.Task[None] | None = None

    def send(message: Any) -> None:
        call.send(message.SerializeToString())

    def leave() -> None:
        if resending is not None:
            resending.cancel()
        if client is not None:
            client.streams.remove(send)
            client.touch()

    try:
        while (data := await call.receive()) is not None:
            command = parse("TelemetryCommand", data)
            if command.HasField("settings"):
                registered = _register(caller, command.settings)
                leave()
                client = registered
                client.streams.append(send)
                is_final = await _send_settings(caller, command.settings, send)
                if not is_final or caller.identity.language == NODE:
                    resending = asyncio.create_task(
                        _resend(caller, command.settings, send, is_final=is_final)
                    )
                await call.drain()
            elif client is not None:
                _pass_stack_trace(client, command)
    finally:
        leave()


def _register(caller: Caller, settings: Any) -> Client:
    clients, asked = caller.endpoint.clients, settings.subscription
    if not settings.HasField("subscription"):
        topics = {topic.name for topic in settings.publishing.topics}
        for topic in topics:
            check_topic_name(topic)
        client = clients.get(caller.identity, "", caller.keys)
        client.publish(topics)
        return client
    check_group_name(asked.group.name)
    subscriptions = {}
    for entry in asked.subscriptions:
        check_topic_name(entry.topic.name)
        subscriptions[entry.topic.name] = subscription_of(entry.topic.name, entry.expression)
    client = clients.get(caller.identity, asked.group.name, caller.keys)
    if subscriptions:  # the Rust client names none
        for topic in client.subscriptions.keys() - subscriptions.keys():
            del client.subscriptions[topic]
    client.subscribe(subscriptions.values())
    return client


async def _send_settings(caller: Caller, asked: Any, send: Callable[[Any], None]) -> bool:
    """Send a client its settings; return False if they are defaults because no broker responded."""
    config, is_final = caller.endpoint.config, True
    if asked.HasField("subscription"):
        found = await _group(caller, asked.subscription)
        group, is_final = found or SubscriptionGroupConfig(), found is not None
        settings = consumer_settings(asked, config, group, caller.identity.language)
    else:
        settings = producer_settings(asked, config)
    send(pb.TelemetryCommand(status={"code": Code.OK}, settings=settings))
    return is_final


async def _resend(
    caller: Caller, asked: Any, send: Callable[[Any], None], *, is_final: bool
) -> None:
    """Send the settings again to a client that may have lost them, or that only got defaults."""
    if caller.identity.language == NODE:
        for pause_s in _NODE_PAUSES_S:
            await asyncio.sleep(pause_s)
            is_final = await _send_settings(caller, asked, send)
    if not is_final:
        client_id, name = caller.identity.client_id, asked.subscription.group.name
        log.warning("%s uses default settings until a broker reports those of %s", client_id, name)
    while not is_final:
        await asyncio.sleep(_RETRY_S)
        if await _group(caller, asked.subscription):
            is_final = await _send_settings(caller, asked, send)


async def _group(caller: Caller, subscription: Any) -> SubscriptionGroupConfig | None:
    topic = next((entry.topic.name for entry in subscription.subscriptions), "")
    try:
        return await caller.endpoint.metadata.group(subscription.group.name, topic, _TIMEOUT_MS)
    except ClientError as e:
        log.debug("no settings of consumer group %s: %s", subscription.group.name, e)
        return None


def _pass_stack_trace(client: Client, command: Any) -> None:
    trace = client.stack_traces.get(command.thread_stack_trace.nonce)
    if trace is not None and not trace.done():
        missing = (
            f"the client sent no thread stacks: {command.status.code} {command.status.message}"
        )
        trace.set_result(command.thread_stack_trace.thread_stack_trace or missing)


async def heartbeat(caller: Caller, _request: Any) -> Any:
    """The client lives; brokers get heartbeats of their own."""
    for client in caller.endpoint.clients.find(caller.identity.client_id):
        client.touch()
    return pb.HeartbeatResponse()


async def notify_client_termination(caller: Caller, _request: Any) -> Any:
    """The client ends: its group learns it at once."""
    for client in caller.endpoint.clients.find(caller.identity.client_id):
        caller.endpoint.clients.drop(client)
    return pb.NotifyClientTerminationResponse()
