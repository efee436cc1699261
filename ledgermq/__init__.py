"""RocketMQ without the JVM: name server, brokers that elect their leader, and this Python client.

Send, and receive in a loop:

    from ledgermq import Consumer, Producer

    async with Producer("shop") as producer:
        await producer.send("Orders", "order 1")

    async with Consumer("stock", "Orders") as consumer:
        async for message in consumer:
            print(message.body)

`Admin` creates topics and shows how far groups are, `PullConsumer` reads at your own pace, and
`ledgermq.sync` has the same classes without asyncio. All errors are a `ClientError`. The name
server comes from `nameserver=`, else from $NAMESRV_ADDR, else from the file that
$LEDGERMQ_PROFILE names, else it is localhost:9876.
"""

from importlib import import_module
from typing import TYPE_CHECKING

__version__ = "0.10.0"

# Imported on first use: brokers and command line tools do not need the client.
if TYPE_CHECKING:
    from ledgermq import errors, sync
    from ledgermq.base.errors import LedgerMQError
    from ledgermq.client.admin.admin import Admin, GroupMember, QueueLag, TopicSettings
    from ledgermq.client.admin.dead_letters import DeadLetter
    from ledgermq.client.admin.findings import GroupFinding, GroupHealth
    from ledgermq.client.admin.stuck_keys import StuckKey
    from ledgermq.client.admin.users import UserSettings
    from ledgermq.client.consumer.batch_handler import BatchHandler
    from ledgermq.client.consumer.pull_consumer import PullConsumer
    from ledgermq.client.consumer.pulls import Pulled
    from ledgermq.client.consumer.push_consumer import Consumer
    from ledgermq.client.consumer.reader import Reader
    from ledgermq.client.consumer.simple_consumer import SimpleConsumer
    from ledgermq.client.decisions import Pause, Reject, Retry
    from ledgermq.client.errors import (
        AdminError,
        BackgroundFailure,
        BrokerRefused,
        ClientClosed,
        ClientError,
        ForkedClient,
        InvalidArgument,
        MissingLibrary,
        NameServerUnreachable,
        NoLeader,
        NoReply,
        RequestFailed,
        SendManyFailed,
        SendTimeout,
        TopicNotFound,
        WrongLoop,
        WrongType,
    )
    from ledgermq.client.hooks import Hooks
    from ledgermq.client.outbox.sender import OutboxSender
    from ledgermq.client.outbox.tables import outbox_tables
    from ledgermq.client.outbox.writer import Outbox
    from ledgermq.client.producer.producer import Producer
    from ledgermq.client.producer.transaction_producer import TransactionProducer
    from ledgermq.client.result import MessageQueue, SendResult, SendStatus, Transaction
    from ledgermq.client.stats import ConsumerStats, ProducerStats
    from ledgermq.remoting.acl.rules import Rule
    from ledgermq.remoting.message import Message, MessageExt

__all__ = [
    "Admin",
    "AdminError",
    "BackgroundFailure",
    "BatchHandler",
    "BrokerRefused",
    "ClientClosed",
    "ClientError",
    "Consumer",
    "ConsumerStats",
    "DeadLetter",
    "ForkedClient",
    "GroupFinding",
    "GroupHealth",
    "GroupMember",
    "Hooks",
    "InvalidArgument",
    "LedgerMQError",
    "Message",
    "MessageExt",
    "MessageQueue",
    "MissingLibrary",
    "NameServerUnreachable",
    "NoLeader",
    "NoReply",
    "Outbox",
    "OutboxSender",
    "Pause",
    "Producer",
    "ProducerStats",
    "PullConsumer",
    "Pulled",
    "QueueLag",
    "Reader",
    "Reject",
    "RequestFailed",
    "Retry",
    "Rule",
    "SendManyFailed",
    "SendResult",
    "SendStatus",
    "SendTimeout",
    "SimpleConsumer",
    "StuckKey",
    "TopicNotFound",
    "TopicSettings",
    "Transaction",
    "TransactionProducer",
    "UserSettings",
    "WrongLoop",
    "WrongType",
    "__version__",
    "errors",
    "outbox_tables",
    "sync",
]

_MODULES = {
    "Admin": "client.admin.admin",
    "Consumer": "client.consumer.push_consumer",
    "ConsumerStats": "client.stats",
    "DeadLetter": "client.admin.dead_letters",
    "GroupFinding": "client.admin.findings",
    "GroupHealth": "client.admin.findings",
    "GroupMember": "client.admin.admin",
    "Hooks": "client.hooks",
    "LedgerMQError": "base.errors",
    "Message": "remoting.message",
    "MessageExt": "remoting.message",
    "MessageQueue": "client.result",
    "Outbox": "client.outbox.writer",
    "OutboxSender": "client.outbox.sender",
    "Pause": "client.decisions",
    "Producer": "client.producer.producer",
    "ProducerStats": "client.stats",
    "PullConsumer": "client.consumer.pull_consumer",
    "Pulled": "client.consumer.pulls",
    "QueueLag": "client.admin.admin",
    "Reader": "client.consumer.reader",
    "BatchHandler": "client.consumer.batch_handler",
    "Reject": "client.decisions",
    "Retry": "client.decisions",
    "Rule": "remoting.acl.rules",
    "SendResult": "client.result",
    "SendStatus": "client.result",
    "SimpleConsumer": "client.consumer.simple_consumer",
    "StuckKey": "client.admin.stuck_keys",
    "TopicSettings": "client.admin.admin",
    "Transaction": "client.result",
    "TransactionProducer": "client.producer.transaction_producer",
    "UserSettings": "client.admin.users",
    "outbox_tables": "client.outbox.tables",
}


def __getattr__(name: str) -> object:
    if name in {"errors", "sync"}:
        return import_module(f"ledgermq.{name}")
    if name in __all__:
        module = _MODULES.get(name, "client.errors")
        return getattr(import_module(f"ledgermq.{module}"), name)
    raise AttributeError(f"module 'ledgermq' has no attribute {name!r}")


def __dir__() -> list[str]:
    return __all__
