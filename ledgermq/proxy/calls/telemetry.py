"""Telemetry, heartbeat and termination calls."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from ledgermq.base.logger import get_logger
from ledgermq.base.tasks import start_task
from ledgermq.client.errors import ClientError
from ledgermq.client.subscription import Subscription
from ledgermq.proxy.accounts import Accounts
from ledgermq.proxy.client_settings import consumer_settings, producer_settings
from ledgermq.proxy.clients.client import Client, End
from ledgermq.proxy.clients.consumer import Consumer
from ledgermq.proxy.context import Caller
from ledgermq.proxy.http2.call import Call
from ledgermq.proxy.names import check_group_name, check_topic_name
from ledgermq.proxy.requests import parse, read_filter
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Code, Rejection
from ledgermq.remoting.acl.needs import Need, Perm
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig

from .receives import subscription_of
from .responder import Responder

log = get_logger(__name__)

# See `Traits.loses_early_settings`.
_RESEND_PAUSES_S: Final = (0.3, 0.7, 2.0)
# While the settings of a consumer group are unknown: the time for an attempt, and the next pause.
_TIMEOUT_MS: Final = 10_000
_RETRY_S: Final = 1.0
_ALIVE: Final = (pb.HeartbeatResponse(status=pb.Status(code=Code.OK)).SerializeToString(),)


async def telemetry(caller: Caller, call: Call, accounts: Accounts) -> None:
    """Serve a client's long-lived stream: receive its settings, and relay requests of brokers."""
    client: Client | None = None
    resending: asyncio.Task[None] | None = None
    try:
        while (data := await call.receive()) is not None:
            command = parse(pb.TelemetryCommand, data)
            if command.HasField("settings"):
                register = _checked(caller, call.remote, command.settings, accounts)
                settings = (await _settings(caller, command.settings)).SerializeToString()
                # Only now: a heartbeat creates a missing consumer group, with the defaults.
                before, client = client, register()
                if before is not None and before is not client:
                    before.remove_stream(call)
                client.add_stream(call)
                call.send(settings)
                if caller.traits.loses_early_settings:
                    if resending is not None:
                        resending.cancel()
                    resending = start_task(_resend(settings, call))
                await call.drain()
            elif isinstance(client, Consumer):
                _pass_stack_trace(client, command)
    finally:
        if resending is not None:
            resending.cancel()
        if client is not None:
            client.remove_stream(call)


def _checked(
    caller: Caller, remote: str, settings: pb.Settings, accounts: Accounts
) -> Callable[[], Client]:
    """Check a client's rights, as the brokers may not; return a function that registers it."""
    requested = settings.subscription
    if not settings.HasField("subscription"):
        topics = {topic.name for topic in settings.publishing.topics}
        for topic in topics:
            check_topic_name(topic)
        return partial(_register_producer, caller, remote, topics, accounts)
    check_group_name(requested.group.name)
    subscriptions = {}
    for entry in requested.subscriptions:
        check_topic_name(entry.topic.name)
        subscriptions[entry.topic.name] = subscription_of(
            entry.topic.name, *read_filter(entry.expression)
        )
    needs = [Need.topic(topic, Perm.SUB) for topic in subscriptions]
    accounts.check(caller.keys, remote, [Need.group(requested.group.name), *needs])
    return partial(
        _register_consumer, caller, requested.group.name, subscriptions, settings.client_type
    )


def _register_producer(caller: Caller, remote: str, topics: set[str], accounts: Accounts) -> Client:
    client = caller.producer()
    client.may_send = lambda t: accounts.allows(caller.keys, remote, Need.topic(t, Perm.PUB))
    client.publish(topics)
    if caller.endpoint.clients.starting.pop(remote, None) == client.id:
        client.history.client_started(remote)
    return client


def _register_consumer(
    caller: Caller, group: str, subscriptions: dict[str, Subscription], kind: int
) -> Client:
    client = caller.consumer(group)
    client.kind = kind
    if subscriptions:  # the Rust client names none
        for topic in client.subscriptions.keys() - subscriptions.keys():
            del client.subscriptions[topic]
    client.subscribe(subscriptions.values())
    return client


async def _settings(caller: Caller, requested: pb.Settings) -> pb.TelemetryCommand:
    """Return the command with a client's settings."""
    config = caller.endpoint.config
    if requested.HasField("subscription"):
        group = await _group(caller, requested.subscription)
        settings = consumer_settings(
            requested, config, group, misreads_backoff=caller.traits.misreads_backoff
        )
    else:
        settings = producer_settings(requested, config)
    return pb.TelemetryCommand(status=pb.Status(code=Code.OK), settings=settings)


async def _resend(settings: bytes, call: Call) -> None:
    for pause_s in _RESEND_PAUSES_S:
        await asyncio.sleep(pause_s)
        call.send(settings)


async def _group(caller: Caller, subscription: pb.Subscription) -> SubscriptionGroupConfig:
    """Wait for the settings of a consumer group, for as long as the client keeps its stream.

    A client decides only once whether it consumes in order, so it must not get defaults meanwhile.
    Nor an error: the Python client would then wait for ever.
    """
    name, has_warned = subscription.group.name, False
    topics = [entry.topic.name for entry in subscription.subscriptions]
    while True:
        try:
            return await caller.endpoint.metadata.group(name, topics, _TIMEOUT_MS, is_fresh=True)
        except (ClientError, Rejection) as e:
            if not has_warned:
                log.warning("%s waits for its settings: %s", caller.client_id, e)
            has_warned = True
        await asyncio.sleep(_RETRY_S)


def _pass_stack_trace(client: Consumer, command: pb.TelemetryCommand) -> None:
    trace = client.stack_traces.get(command.thread_stack_trace.nonce)
    if trace is not None and not trace.done():
        missing = (
            f"the client sent no thread stacks: {command.status.code} {command.status.message}"
        )
        trace.set_result(command.thread_stack_trace.thread_stack_trace or missing)


def heartbeat(caller: Caller, _request: pb.HeartbeatRequest, responder: Responder) -> None:
    """Record that the client is alive; mqproxy sends its own heartbeats to the brokers."""
    for client in caller.endpoint.clients.find(caller.client_id, caller.keys):
        client.touch()
        client.update_registration()  # its rights may have changed
    responder.finish(_ALIVE, Code.OK)


def notify_client_termination(
    caller: Caller, _request: pb.NotifyClientTerminationRequest, responder: Responder
) -> None:
    """Unregister a client that is shutting down, and release its messages."""
    for client in caller.endpoint.clients.find(caller.client_id, caller.keys):
        caller.endpoint.clients.drop(client, End.SHUTDOWN)
    responder.respond(pb.NotifyClientTerminationResponse())
