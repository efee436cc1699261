"""Telemetry, heartbeat and termination calls."""

import asyncio
from typing import Final

from ledgermq.base.logger import get_logger
from ledgermq.client.errors import ClientError
from ledgermq.proxy.accounts import Accounts
from ledgermq.proxy.client_settings import NODE, consumer_settings, producer_settings
from ledgermq.proxy.clients import Client, SendCommand
from ledgermq.proxy.context import Caller
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.names import check_group_name, check_topic_name
from ledgermq.proxy.requests import parse
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig

from .receives import subscription_of
from .responder import Responder

log = get_logger(__name__)

# The Node.js client loses settings that arrive before it has all its routes.
_NODE_PAUSES_S: Final = (0.3, 0.7, 2.0)
# Clients wait for their settings before they start, so they get defaults after this time.
_TIMEOUT_MS: Final = 2000
_RETRY_S: Final = 2.0


async def telemetry(caller: Caller, call: Call, accounts: Accounts) -> None:
    """Serve a client's long-lived stream: receive its settings, and relay requests of brokers."""
    client: Client | None = None
    resending: asyncio.Task[None] | None = None

    def send(message: pb.TelemetryCommand) -> None:
        call.send(message.SerializeToString())

    def leave() -> None:
        if resending is not None:
            resending.cancel()
        if client is not None:
            client.streams.remove(send)
            client.touch()

    try:
        while (data := await call.receive()) is not None:
            command = parse(pb.TelemetryCommand, data)
            if command.HasField("settings"):
                registered = _register(caller, call.remote, command.settings, accounts)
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


def _register(caller: Caller, remote: str, settings: pb.Settings, accounts: Accounts) -> Client:
    """Register a client with its own rights: the brokers may not check them."""
    clients, requested = caller.endpoint.clients, settings.subscription
    if not settings.HasField("subscription"):
        topics = {topic.name for topic in settings.publishing.topics}
        for topic in topics:
            check_topic_name(topic)
        client = clients.get(caller.identity, "", caller.keys)
        client.may_send = lambda t: accounts.allows(caller.keys, remote, Need.topic(t, Perm.PUB))
        client.publish(filter(client.may_send, topics))
        return client
    check_group_name(requested.group.name)
    subscriptions = {}
    for entry in requested.subscriptions:
        check_topic_name(entry.topic.name)
        subscriptions[entry.topic.name] = subscription_of(entry.topic.name, entry.expression)
    needs = [Need.topic(topic, Perm.SUB) for topic in subscriptions]
    accounts.check(caller.keys, remote, [Need.group(requested.group.name), *needs])
    client = clients.get(caller.identity, requested.group.name, caller.keys)
    if subscriptions:  # the Rust client names none
        for topic in client.subscriptions.keys() - subscriptions.keys():
            del client.subscriptions[topic]
    client.subscribe(subscriptions.values())
    return client


async def _send_settings(caller: Caller, requested: pb.Settings, send: SendCommand) -> bool:
    """Send a client its settings; return False if they are defaults because no broker responded."""
    config, is_final = caller.endpoint.config, True
    if requested.HasField("subscription"):
        found = await _group(caller, requested.subscription)
        group, is_final = found or SubscriptionGroupConfig(), found is not None
        settings = consumer_settings(requested, config, group, caller.identity.language)
    else:
        settings = producer_settings(requested, config)
    send(pb.TelemetryCommand(status=pb.Status(code=Code.OK), settings=settings))
    return is_final


async def _resend(
    caller: Caller, requested: pb.Settings, send: SendCommand, *, is_final: bool
) -> None:
    """Send the settings again to a client that may have lost them, or that only got defaults."""
    if caller.identity.language == NODE:
        for pause_s in _NODE_PAUSES_S:
            await asyncio.sleep(pause_s)
            is_final = await _send_settings(caller, requested, send)
    if not is_final:
        client_id, name = caller.identity.client_id, requested.subscription.group.name
        log.warning("%s uses default settings until a broker reports those of %s", client_id, name)
    while not is_final:
        await asyncio.sleep(_RETRY_S)
        if await _group(caller, requested.subscription):
            is_final = await _send_settings(caller, requested, send)


async def _group(caller: Caller, subscription: pb.Subscription) -> SubscriptionGroupConfig | None:
    topic = next((entry.topic.name for entry in subscription.subscriptions), "")
    try:
        return await caller.endpoint.metadata.group(subscription.group.name, topic, _TIMEOUT_MS)
    except ClientError as e:
        log.debug("no settings of consumer group %s: %s", subscription.group.name, e)
        return None


def _pass_stack_trace(client: Client, command: pb.TelemetryCommand) -> None:
    trace = client.stack_traces.get(command.thread_stack_trace.nonce)
    if trace is not None and not trace.done():
        missing = (
            f"the client sent no thread stacks: {command.status.code} {command.status.message}"
        )
        trace.set_result(command.thread_stack_trace.thread_stack_trace or missing)


def heartbeat(caller: Caller, _request: pb.HeartbeatRequest, responder: Responder) -> None:
    """Record that the client is alive; mqproxy sends its own heartbeats to the brokers."""
    for client in caller.endpoint.clients.find(caller.identity.client_id):
        client.touch()
    responder.respond(pb.HeartbeatResponse())


def notify_client_termination(
    caller: Caller, _request: pb.NotifyClientTerminationRequest, responder: Responder
) -> None:
    """Unregister a client that is shutting down, and release its messages."""
    for client in caller.endpoint.clients.find(caller.identity.client_id):
        caller.endpoint.clients.drop(client)
    responder.respond(pb.NotifyClientTerminationResponse())
