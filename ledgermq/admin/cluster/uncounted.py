"""Options with which a Java broker keeps undelivered messages where no request can count them."""

from typing import Final, NamedTuple

from ledgermq.client.errors import AdminError

from .facts import Broker


class Uncounted(NamedTuple):
    """A kind of message that cannot be counted while one of the broker's `keys` is true."""

    what: str
    keys: tuple[str, ...]
    next_step: str

    @property
    def subject(self) -> str:
        """The kind of message, and the configuration keys that make it uncountable."""
        return f"{self.what} ({', '.join(self.keys)})"


# With only the second key, Java stores no new pops in RocksDB but still redelivers the old ones.
POPS: Final = Uncounted(
    "unacknowledged pops in RocksDB",
    ("popConsumerKVServiceEnable", "popConsumerKVServiceInit"),
    "Set popConsumerKVServiceEnable=false, run exportPopRecord of Java's mqadmin, then set"
    " popConsumerKVServiceInit=false",
)
IN_ROCKSDB: Final = (
    POPS,
    # Request 61 includes them, but Java's daily revision of that count sees only its files.
    Uncounted(
        "timer messages in RocksDB",
        ("timerRocksDBEnable",),
        "Run switchTimerEngine -e F of Java's mqadmin, wait until the earlier timer messages are"
        " due, then set timerRocksDBEnable=false",
    ),
    Uncounted(
        "open transactions in RocksDB",
        ("transRocksDBEnable",),
        "Set transWriteOriginTransHalfEnable=true, wait for transactionCheckMax checks (8 minutes"
        " by default), then set transRocksDBEnable=false",
    ),
)
LIGHT_QUEUES: Final = Uncounted(
    "messages in light queues",
    ("enableLmq",),
    "Stop their producers, let their consumers finish, then set enableLmq=false",
)


def uncounted(broker: Broker) -> list[Uncounted]:
    """Return the kinds of messages that cannot be counted at a broker."""
    if broker.is_own:  # its file may have these keys, without effect
        return []
    return [kind for kind in (*IN_ROCKSDB, LIGHT_QUEUES) if broker.is_on(*kind.keys)]


def uncounted_error(broker: Broker, kinds: list[Uncounted]) -> AdminError:
    """Return the error of a command that would have to wait for such messages."""
    return AdminError(
        f"cannot count at {broker.name}: {'; '.join(kind.subject for kind in kinds)}; nothing was"
        " changed",
        f"{'. '.join(kind.next_step for kind in kinds)}. To set a key: mqadmin updateBrokerConfig"
        f" -b {broker.address} -k KEY -v VALUE",
    )
