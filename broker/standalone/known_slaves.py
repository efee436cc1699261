"""Remembers the slaves that would skip carried messages, such as Java's.

Such an *old* slave sends no name, so it is known by its host. It is forgotten when a slave of that
host announces parcels for the first time, or when the log no longer reaches back to its position.
"""

import logging
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.dledger.disk import read_file, replace_file
from ledgermq.dledger.host import Host

from .copies import HAS_SLAVES

log = logging.getLogger(__name__)

# In the place of a host: the slaves of a master of 0.9.0, whose file is empty.
_UNKNOWN: Final = ""
# Each of those that runs connects within this time after a start.
_CONNECTS_MS: Final = 10_000
# In the place of a position: the slave is connected.
_CONNECTED: Final = -1
_MAX_SLAVES: Final = 1000


class Slave(NamedTuple):
    """A connection of a slave; `broker_id` is None unless the slave announces parcels."""

    host: str
    port: int
    broker_id: int | None


class _Known(msgspec.Struct):
    """The file: the position of each old slave by its host, and the others' hosts by broker id."""

    old: dict[str, int] = {}
    new: dict[int, str] = {}


class KnownSlaves:
    """The slaves of one master; an operator may delete the file to forget the absent ones."""

    def __init__(self, config: BrokerConfig, host: Host, end_pos: int) -> None:
        """Read the file; `end_pos` is the end of the log."""
        self._path = config.store_path_root_dir / HAS_SLAVES
        self._host = host
        self._begun_ms = host.mono_ms()
        self._connected: set[Slave] = set()
        self._known, self._saved = _Known(), b""
        try:
            if (data := read_file(host.disk, self._path)) is None:
                return
            self._known, self._saved = msgspec.json.decode(data, type=_Known), data
        except OSError, msgspec.DecodeError:
            self._known.old[_UNKNOWN] = _CONNECTED
        old = self._known.old
        old |= {name: end_pos for name, pos in old.items() if pos == _CONNECTED}
        self._save()

    def connected(self, slave: Slave) -> None:
        """Remember a slave before it gets any part of the log."""
        known = self._known
        if slave.broker_id is None:
            # One of the others may have been rolled back.
            here = {other.broker_id for other in self._connected}
            known.new = {n: at for n, at in known.new.items() if at != slave.host or n in here}
            known.old[slave.host] = _CONNECTED
            log.warning(
                "the slave at %s does not read parcels, so this master carries no unread messages."
                " Upgrade that slave; if it is gone for good, delete %s",
                slave.host,
                self._path,
            )
        else:
            if slave.broker_id not in known.new and not self._has_old(slave.host):
                known.old.pop(slave.host, None)
            known.new[slave.broker_id] = slave.host
        self._connected.add(slave)
        self._save()

    def lost(self, slave: Slave, pos: int) -> None:
        """Note that a connection has ended, and that its slave had the log up to `pos`."""
        self._connected.discard(slave)
        if slave.broker_id is None and not self._has_old(slave.host):
            self._known.old[slave.host] = pos
            self._save()

    def all_read_parcels(self, begin_pos: int) -> bool:
        """Whether no old slave is connected, or could continue with a log that begins there."""
        if old := self._known.old:
            is_deleted = bool(self._saved) and not self._host.disk.exists(self._path)
            kept = {
                name: pos
                for name, pos in old.items()
                if pos == _CONNECTED or (pos >= begin_pos and not is_deleted)
            }
            has_waited = self._host.mono_ms() - self._begun_ms >= _CONNECTS_MS
            if has_waited and self._connected:
                kept.pop(_UNKNOWN, None)
            if kept != old or is_deleted:
                self._known.old, self._saved = kept, b""
                self._save()
        return not self._known.old

    def names(self) -> list[str]:
        """Describe the slaves that have copied this log, for a report."""
        new = (f"at {host} with brokerId {n}" for n, host in self._known.new.items())
        return [*new, *(f"at {host}" for host in self._known.old if host != _UNKNOWN)]

    def _has_old(self, host: str) -> bool:
        return any(one.host == host and one.broker_id is None for one in self._connected)

    def _save(self) -> None:
        known = self._known
        known.old = dict([*known.old.items()][-_MAX_SLAVES:])
        known.new = dict([*known.new.items()][-_MAX_SLAVES:])
        if (data := msgspec.json.encode(known)) != self._saved:
            with suppress(OSError):  # a slave that is forgotten by mistake is refused later
                replace_file(self._host.disk, self._path, data)
                self._saved = data
