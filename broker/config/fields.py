"""The configuration of a broker as one frozen class."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import override

from ledgermq.base.config import values as v
from ledgermq.base.config.paths import path_of
from ledgermq.base.config.properties import DEFAULT, NO_EFFECT
from ledgermq.base.net.addresses import is_loopback, join_address, split_address
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.base.net.loopback_hosts import host_to_dial
from ledgermq.base.net.own_machine import ips_of
from ledgermq.process.configuration import ServerConfig
from ledgermq.process.restrictions import RESTRICTIONS
from ledgermq.process.user_keys import OPTIONAL_READERS

from . import archive_keys
from .archive_keys import ArchiveKeys
from .inert_keys import INERT
from .own_address import own_address
from .security_keys import SecurityKeys
from .service_keys import ServiceKeys
from .store_host import StoreHost
from .store_keys import StoreKeys


@dataclass(frozen=True, kw_only=True)
class BrokerConfig(ArchiveKeys, SecurityKeys, StoreKeys, ServiceKeys, ServerConfig):
    """All keys that have an effect; docs/config.md is generated from this class.

    Attributes:
        inert: settings of unknown keys and of keys that no broker uses, as written. `sources` has
            their places by key.
        follows_address: brokerIP1 is not set, so the broker announces the address that it has.
    """

    PROGRAM = "mqbroker"
    INERT = INERT
    MAY_BE_EMPTY = (
        v.addresses, v.client_host, v.command, v.group_address, v.metrics_host, v.name, v.names,
        v.peer_id, v.peer_ids, v.peers, v.text, v.url, path_of, *OPTIONAL_READERS,
        archive_keys.bucket, archive_keys.endpoint, archive_keys.generation,
    )  # fmt: skip

    inert: Mapping[str, str] = field(default_factory=dict)
    follows_address: bool = field(default=False, compare=False, repr=False)

    @classmethod
    @override
    def why_unknown(cls, name: str) -> str:
        if name == "carryUnreadEnable":
            return f"obsolete key {name} is ignored. Brokers carry unread messages, so delete it"
        return super().why_unknown(name)

    @override
    def shown(self) -> dict[str, tuple[str, str]]:
        found = dict.fromkeys([*INERT, *RESTRICTIONS], ("", NO_EFFECT))
        found |= {
            name: (text, self.sources.get(name, DEFAULT)) for name, text in self.inert.items()
        }
        return found | super().shown()

    @property
    def far_hosts(self) -> tuple[str, ...]:
        """The hosts that this broker talks to: name servers, then the peers of its group."""
        servers = [address[0] for text in self.namesrv_addr if (address := split_address(text))]
        peers = [host for host, _ in self.dleger_peers.values()] if self.in_group else []
        return (*servers, *peers)

    @property
    def uses_address_server(self) -> bool:
        """Whether the broker starts without name servers, and fetches them."""
        return self.fetches_name_servers and bool(self.address_server_url) and not self.namesrv_addr

    @property
    @override
    def has_accounts(self) -> bool:
        return self.acl_enable or self.authentication_enabled

    @property
    @override
    def has_open_metrics(self) -> bool:
        is_served = self.metrics_exporter_type == "PROM" and not self.metrics_prom_exporter_host
        return is_served and super().has_open_metrics

    @property
    def access_field(self) -> str:
        """The field that messages about access control point to."""
        has_users = self.authentication_enabled or self.authorization_enabled
        return "authentication_enabled" if has_users else "acl_enable"

    @property
    def in_group(self) -> bool:
        """True for a node of a DLedger group, False for a broker on a standalone commitlog."""
        return self.enable_dleger_commit_log

    @property
    def is_slave(self) -> bool:
        """True for a broker that copies the log of a master."""
        return not self.in_group and self.broker_role == "SLAVE"

    @property
    def copies_wanted(self) -> int:
        """Number of slaves that must have a message before its sender gets SEND_OK."""
        is_sync = not self.in_group and self.broker_role == "SYNC_MASTER"
        return self.in_sync_replicas - 1 if is_sync else 0

    @property
    def ha_port(self) -> int:
        """Port on which a master serves its slaves."""
        return self.ha_listen_port or self.listen_port + 1

    @property
    def raft_address(self) -> v.Address:
        """Host and port on which this node listens for its peers."""
        return self.dleger_peers[self.dleger_self_id]

    @cached_property
    def raft_bind_address(self) -> str:
        """Where this node listens for its peers.

        That is everywhere, unless all are on its machine, or they know it by its bindAddress.
        """
        own = self.raft_address[0]
        if all(is_loopback(host_to_dial(*peer)) for peer in self.dleger_peers.values()):
            return own
        may_be_own = not (self.host in EVERY_ADDRESS or is_loopback(self.host))
        is_own = may_be_own and (own == self.host or ips_of(own) & ips_of(self.host))
        return self.host if is_own else EVERY_ADDRESS[0]

    @property
    def address(self) -> str:
        """`host:port` that clients connect to."""
        host = self.store_host.host if self.follows_address else self.broker_ip1
        return join_address(host, self.listen_port)

    @property
    def has_group_address(self) -> bool:
        """True for a node whose broker group has an address that follows the leader."""
        return self.in_group and bool(self.group_address)

    @property
    def group_place(self) -> v.Address:
        """Host and port of `group_address`."""
        return split_address(self.group_address) or ("", 0)

    def is_vip(self, address: str) -> bool:
        """Whether an address of this broker is that of Java's VIP channel."""
        return address.endswith((f":{self.listen_port - 2}", f":{self.group_place[1] - 2}"))

    @cached_property
    def store_host(self) -> StoreHost:
        """`address` as records hold it; a host name is resolved at the first use."""
        find = (lambda: own_address(self.far_hosts)) if self.follows_address else None
        return StoreHost(self.broker_ip1, self.listen_port, find, self.far_hosts)

    @property
    def dledger_dir(self) -> Path:
        """`<root>/dledger-<self id>`: hard state, index and, by default, data."""
        return self.store_path_root_dir / f"dledger-{self.dleger_self_id}"

    @property
    def dledger_data_dir(self) -> Path:
        """Folder of the log's segments."""
        return self.store_path_dledger_commit_log or self.dledger_dir / "data"

    @property
    def commit_log_dir(self) -> Path:
        """Folder of a standalone commitlog."""
        return self.store_path_commit_log or self.store_path_root_dir / "commitlog"

    @property
    def consume_queue_dir(self) -> Path:
        """Folder of the queue files."""
        return self.store_path_consume_queue or self.store_path_root_dir / "consumequeue"

    @property
    def archive_catalog_file(self) -> Path:
        """This node's index of the archive."""
        return self.store_path_root_dir / "archive-catalog.sqlite"

    @property
    def index_dir(self) -> Path:
        """Folder of the key index."""
        return self.store_path_index or self.store_path_root_dir / "index"

    @property
    def checkpoint_path(self) -> Path:
        """File with the store time up to which everything is on disk."""
        return self.store_checkpoint or self.store_path_root_dir / "checkpoint"

    @property
    def abort_path(self) -> Path:
        """File that exists while the broker runs, and after a crash."""
        return self.abort_file or self.store_path_root_dir / "abort"

    @property
    def log_dir(self) -> Path:
        """Folder of the log files, in either kind of broker."""
        return self.dledger_data_dir if self.in_group else self.commit_log_dir

    @property
    def folders_on_disk(self) -> tuple[Path, ...]:
        """Folders whose file systems need free space, else old messages are removed.

        Without the key index: it waits until there is space.
        """
        return self.store_path_root_dir, self.log_dir, self.consume_queue_dir

    @property
    def follower_broker_id(self) -> int:
        """Broker id under which this node registers as a follower: n0 -> 1, n1 -> 2."""
        return int(self.dleger_self_id[1:]) + 1

    @property
    def sync_flush(self) -> bool:
        """True when an entry is acknowledged only after its fsync."""
        return self.flush_disk_type == "SYNC_FLUSH"
