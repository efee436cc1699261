"""Checks of a configuration that is readable: unusable, suspicious and conflicting values."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path

from ledgermq.base.config.paths import VARIABLE
from ledgermq.base.config.values import Address, typing_hint
from ledgermq.base.net.addresses import is_host, is_loopback, split_address
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.process.configuration import closest_key
from ledgermq.process.metrics import open_to_all
from ledgermq.process.reading import NOT_SET, Place, Setting

from .archive_keys import TIERED_STORE_CLASS
from .fields import BrokerConfig
from .store_keys import QUEUE_UNIT_BYTES

_GROUP_SWITCH = "enableDLegerCommitLog"
_GROUP_KEYS = {
    "dleger_group": ("dLegerGroup", "dLegerGroup=RaftNode00"),
    "dleger_peers": ("dLegerPeers", "dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912"),
    "dleger_self_id": ("dLegerSelfId", "dLegerSelfId=n0"),
}
# A record holds more than its body: properties up to 32 KiB, topic, hosts, the entry's header.
_RECORD_OVERHEAD_BYTES = 64 << 10
# A smaller queue file was probably meant as a number of entries, not of bytes.
_SMALL_QUEUE_FILE_BYTES = 100_000 * QUEUE_UNIT_BYTES
# Topics, file names and the tables of mqadmin contain these names, each as one word.
_NAMES = ("broker_cluster_name", "broker_name", "dleger_group", "region_id")
_NOT_IN_A_NAME = re.compile(r"[\s|,;:()]")
_NUMBER_OF_DAYS = re.compile(r"[0-9]+ *(?:天|日|days?\b|d\b)", re.IGNORECASE)


# --- group or master --------------------------------------------------------------------------


def check_kind(config: BrokerConfig, place: Place, unreadable: Collection[str]) -> list[str]:
    """Problems that rule out this kind of broker: missing keys of a group, a slave without an id.

    `unreadable`: fields that have been reported already.
    """
    if "enable_dleger_commit_log" in unreadable:
        return []
    if config.in_group:
        return _check_group_keys(config, place, unreadable)
    return _check_slave(config, place)


def _check_group_keys(config: BrokerConfig, place: Place, unreadable: Collection[str]) -> list[str]:
    missing = [n for n in _GROUP_KEYS if not getattr(config, n) and n not in unreadable]
    return [
        f"{place(n)}: {_GROUP_KEYS[n][0]} has no value, and enableDLegerCommitLog=true needs it."
        f" Write it like {_GROUP_KEYS[n][1]}"
        for n in missing
    ]


def _check_slave(config: BrokerConfig, place: Place) -> list[str]:
    if config.broker_role != "SLAVE":
        return []
    if config.broker_id <= 0:
        return [
            f"{place('broker_role')}: brokerRole is SLAVE and brokerId"
            f" ({place('broker_id')}) is {config.broker_id}, which no slave can have. Set"
            " brokerId=1 for a slave, or brokerRole=ASYNC_MASTER for a master"
        ]
    return []


# --- single values ----------------------------------------------------------------------------


def unusable_values(
    config: BrokerConfig,
    settings: Mapping[str, Setting],
    unknown: Iterable[Setting],
    local_ip: Callable[[], str],
) -> list[str]:
    """Problems with values that upstream accepts although no broker works with them.

    Args:
        config: the configuration as read.
        settings: by field name, those that could be read.
        unknown: settings of keys that have no effect.
        local_ip: returns the address that was probably meant.
    """
    quoted = [s for n, s in settings.items() if n in _NAMES and s.text[0] in {'"', "'"}]
    found = [
        f"{s.place}: {s.name} is {s.text}, and quotes are part of a value here. Write"
        f" {s.text.strip(s.text[0])}"
        for s in quoted
    ]
    found += [
        f"{settings[name].place}: {settings[name].name} holds the host {host!r}, neither an IP"
        " address nor a name. Write host:port, like 10.0.0.1:9876 or [fd00::2]:9876"
        for name, hosts in _hosts(config).items()
        for host in hosts
        if not is_host(host)
    ]
    if config.broker_ip1 in EVERY_ADDRESS:
        s = settings["broker_ip1"]
        found.append(
            f"{s.place}: {s.name} is {s.text}, and no client on another machine can connect there."
            f" Write the address that they reach, probably {local_ip()}"
        )
    if not config.in_group:
        found += [
            f"{s.place}: {s.name} is not a key, so this broker would be a single master, without"
            f" copies. Write {_GROUP_SWITCH}, as RocketMQ spells it"
            for s in unknown
            if s.text.lower() == "true" and closest_key(s.name, [_GROUP_SWITCH])
        ]
    return found


def _hosts(config: BrokerConfig) -> dict[str, list[str]]:
    """Field name -> the hosts of its addresses."""
    servers = (split_address(server) for server in config.namesrv_addr)
    return {
        "namesrv_addr": [address[0] for address in servers if address],
        "dleger_peers": [host for host, _ in config.dleger_peers.values()],
    }


def suspicious_values(config: BrokerConfig, settings: Mapping[str, Setting]) -> list[str]:
    """Warnings about values that work but were probably meant otherwise; `settings` by field."""
    found = [_check_text(name, s) for name, s in settings.items() if _is_text(name)]
    found += [_check_variable(getattr(config, name), s) for name, s in settings.items()]
    for name, check in (
        ("file_reserved_hours", _check_hours),
        ("mapped_file_size_consume_queue", _check_queue_file_size),
        ("broker_id", _check_master_id),
    ):
        if name in settings:
            found.append(check(config, settings[name]))
    return [warning for warning in found if warning]


def _is_text(name: str) -> bool:
    return name in _NAMES or name.startswith(("store_", "abort_"))


def _check_text(name: str, s: Setting) -> str:
    """Names and paths may contain any character, so a typing error is a warning only."""
    if hint := typing_hint(s.text):
        return f"{s.place}: {s.name} is {s.text!r}, taken as written{hint}"
    if name == "broker_name" and _NOT_IN_A_NAME.search(s.text):
        return (
            f"{s.place}: brokerName is {s.text!r}, several names or a comment? It is taken as one"
            " name. Write a single name, like broker-a"
        )
    if name in _NAMES and _NOT_IN_A_NAME.search(s.text):
        return f"{s.place}: {s.name} is {s.text!r}, taken as one name. Write it as a single word"
    return ""


def _check_variable(value: object, s: Setting) -> str:
    """`path_of` does not replace a variable when a file or folder of that name is in use."""
    if not isinstance(value, Path) or not VARIABLE.search(str(value)):
        return ""
    return (
        f"{s.place}: {s.name} is {s.text}, and a path of exactly this name is in use. Write it in"
        f" full, so that the broker finds it from every working directory: {value.absolute()}"
    )


def _check_hours(config: BrokerConfig, s: Setting) -> str:
    hours = config.file_reserved_hours
    if hours >= 24 and not _NUMBER_OF_DAYS.search(s.comment):
        return ""
    means = f"{hours / 24:g} days" if hours >= 24 else f"{hours} hours, less than a day"
    return (
        f"{s.place}: {s.name} counts hours: {hours} is {means}. For {hours} days write {hours * 24}"
    )


def _check_queue_file_size(config: BrokerConfig, s: Setting) -> str:
    size = config.mapped_file_size_consume_queue
    if size >= _SMALL_QUEUE_FILE_BYTES:
        return ""
    entries = size // QUEUE_UNIT_BYTES
    return (
        f"{s.place}: {s.name} counts bytes: {s.text} is {entries:,} entries of {QUEUE_UNIT_BYTES}"
        f" bytes, not {int(s.text):,}. For {int(s.text):,} entries write"
        f" {int(s.text) * QUEUE_UNIT_BYTES}"
    )


def _check_master_id(config: BrokerConfig, s: Setting) -> str:
    if config.in_group or s.text == "0" or config.broker_role == "SLAVE":
        return ""
    return (
        f"{s.place}: brokerId is {s.text}, and brokerRole {config.broker_role} makes it 0. Write"
        " brokerId=0, or brokerRole=SLAVE for a slave"
    )


# --- combinations -----------------------------------------------------------------------------


def check_combinations(config: BrokerConfig, place: Place) -> tuple[list[str], list[str]]:
    """(problems, warnings) about values that are right by themselves but not together."""
    checks = (_check_peers, _check_timing, _check_group_address) if config.in_group else ()
    problems = [problem for check in checks for problem in check(config, place)]
    problems += _check_archive(config, place)
    if not problems:
        problems += _check_ports(config, place)
    return problems, _combination_warnings(config, place)


def _check_peers(config: BrokerConfig, place: Place) -> list[str]:
    names = ", ".join(config.dleger_peers)
    problems = []
    if config.dleger_self_id not in config.dleger_peers:
        problems.append(
            f"{place('dleger_self_id')}: dLegerSelfId is {config.dleger_self_id!r}, but"
            f" dLegerPeers ({place('dleger_peers')}) names {names}. Use one of these,"
            " or add the peer there on every node"
        )
    unknown = [n for n in config.preferred_leader_id if n not in config.dleger_peers]
    if unknown:
        problems.append(
            f"{place('preferred_leader_id')}: preferredLeaderId names {', '.join(unknown)}, but"
            f" dLegerPeers names {names}. Use these ids. If mqadmin addPeer has added the node,"
            " name it in dLegerPeers too"
        )
    return problems


def _check_timing(config: BrokerConfig, place: Place) -> list[str]:
    problems = []
    low, high = config.election_timeout_min_ms, config.election_timeout_max_ms
    if low < 3 * config.heartbeat_interval_ms:
        problems.append(
            f"{place('election_timeout_min_ms')}: electionTimeoutMinMs is {low}, less than three"
            f" heartbeats of {config.heartbeat_interval_ms} ms (heartbeatIntervalMs): one lost"
            " packet would start an election. Raise the first or lower the second"
        )
    if high <= low:
        problems.append(
            f"{place('election_timeout_max_ms')}: electionTimeoutMaxMs is {high}, not above"
            f" electionTimeoutMinMs, {low}: all peers would start an election at the same time."
            " Raise it"
        )
    return problems


def _check_group_address(config: BrokerConfig, place: Place) -> list[str]:
    if config.group_address_socket_external and not config.group_address_socket_dir:
        return [
            f"{place('group_address_socket_external')}: groupAddressSocketExternal needs"
            " groupAddressSocketDir. Set it, or remove this key"
        ]
    ways = {
        "groupAddressCommand": "group_address_command",
        "groupAddressSocketDir": "group_address_socket_dir",
    }
    chosen = [(key, place(name)) for key, name in ways.items() if getattr(config, name)]
    if not config.group_address:
        return [f"{at}: {key} needs groupAddress. Set it, or remove this key" for key, at in chosen]
    where = place("group_address")
    if len(chosen) > 1:
        return [f"{where}: {' and '.join(ways)} are two ways to hold groupAddress. Remove one"]
    if config.group_address == config.address:
        return [
            f"{where}: groupAddress is this node's own address, which dies with the node. Use a"
            " floating IP, a load balancer, or another port with groupAddressSocketDir"
        ]
    distance = abs(config.group_place[1] - config.listen_port)
    if config.group_address_socket_dir and distance in {0, 2}:
        return [
            f"{where}: groupAddress and listenPort ({place('listen_port')}) need the same port;"
            " each also uses its port - 2. Change one of them"
        ]
    return []


def _check_archive(config: BrokerConfig, place: Place) -> list[str]:
    if not config.has_archive:
        return []
    where, folder = place(config.archive_field), config.tiered_store_file_path
    if not config.in_group:
        return [
            f"{where}: only a broker group has an archive. Run this broker as a group of one node"
            " (enableDLegerCommitLog=true, docs/archive.md), or set tieredStorageLevel=DISABLE"
        ]
    if folder and config.object_store_bucket:
        return [f"{where}: objectStoreBucket and tieredStoreFilePath are two archives. Remove one"]
    return []


def _archive_warnings(config: BrokerConfig, place: Place) -> list[str]:
    warnings = []
    if config.message_store_plug_in not in {"", TIERED_STORE_CLASS}:
        warnings.append(
            f"{place('message_store_plug_in')}: key messageStorePlugIn has no effect here: no class"
            " can be loaded into the broker"
        )
    if config.tiered_storage_level in {"NOT_IN_MEM", "FORCE"}:
        warnings.append(
            f"{place('tiered_storage_level')}: tieredStorageLevel={config.tiered_storage_level}"
            " works as NOT_IN_DISK: a message on the local disk is read from there"
        )
    meant = [name for name in config.sources if name.startswith(("object_store", "tiered_store"))]
    if config.message_store_plug_in == TIERED_STORE_CLASS:
        meant.append("message_store_plug_in")
    is_default = all(getattr(config, name) == getattr(BrokerConfig, name) for name in meant)
    if not (is_default or config.has_archive or config.tiered_storage_level == "DISABLE"):
        warnings.append(
            f"{place(meant[0])}: nothing is archived. Set objectStoreBucket or tieredStoreFilePath"
        )
    return warnings


def listeners(config: BrokerConfig) -> dict[str, Address]:
    """The ports that this broker opens: what sets the port -> host and port."""
    host, port = config.host, config.listen_port
    found = {"listenPort": (host, port), "listenPort - 2 (VIP)": (host, port - 2)}
    if config.in_group and config.dleger_self_id in config.dleger_peers:
        found["dLegerSelfId in dLegerPeers"] = config.raft_bind_address, config.raft_address[1]
    if not config.in_group and not config.is_slave:
        found["haListenPort"] = (host, config.ha_port)
    return found


def _check_ports(config: BrokerConfig, place: Place) -> list[str]:
    """Ports that this broker opens although another key gives them to another listener."""
    own = {use: at for use, at in listeners(config).items() if use.startswith("listenPort")}
    problems = []
    for other, where, port in _other_ports(config, place):
        problems += [
            f"{place('listen_port')}: {use} is {number}, the port {other} ({where})."
            " Change one of them"
            for use, (_, number) in own.items()
            if number == port
        ]
    return problems


def _other_ports(config: BrokerConfig, place: Place) -> list[tuple[str, str, int]]:
    """(owner, place, port) of the other listeners on this machine that the configuration names."""
    found = []
    if config.in_group:
        host = config.raft_address[0]
        found = [
            (f"that dLegerPeers gives {name}", place("dleger_peers"), port)
            for name, (peer_host, port) in config.dleger_peers.items()
            if peer_host == host
        ]
    else:
        found = [("of haListenPort", place("ha_listen_port"), config.ha_listen_port)]
    for server in config.namesrv_addr:
        address = split_address(server)
        own = {"localhost", "127.0.0.1", "::1", config.broker_ip1, config.host}
        if address and address[0] in own:
            found.append((f"of the name server {server}", place("namesrv_addr"), address[1]))
    return found


def _combination_warnings(config: BrokerConfig, place: Place) -> list[str]:
    warnings = []
    if config.in_group and len(config.dleger_peers) == 2:
        warnings.append(
            f"{place('dleger_peers')}: a group of two peers stops when one is lost."
            " Three peers survive the loss of one"
        )
    if config.mapped_file_size_commit_log < config.max_message_size + _RECORD_OVERHEAD_BYTES:
        warnings.append(
            f"{place('mapped_file_size_commit_log')}: mappedFileSizeCommitLog is"
            f" {config.mapped_file_size_commit_log} bytes; a message of maxMessageSize,"
            f" {config.max_message_size} bytes, does not fit and will be refused"
        )
    warnings += _open_ports(config, place) + _archive_warnings(config, place)
    if config.fetches_name_servers and not (config.address_server_url or config.namesrv_addr):
        warnings.append(
            f"{place('fetches_name_servers')}: fetchNamesrvAddrByAddressServer has no default"
            " host, so no client finds this broker. Set addressServerUrl"
        )
    elif not config.namesrv_addr and not config.uses_address_server:
        warnings.append(
            f"{NOT_SET}: no name server is set, so no client finds this broker. Set"
            " namesrvAddr, the environment variable NAMESRV_ADDR, or start with -n host:port"
        )
    return warnings


def _open_ports(config: BrokerConfig, place: Place) -> list[str]:
    """Warnings about ports that stay open to strangers although accounts keep them out."""
    if not config.has_accounts:
        return []
    where = place(config.access_field)
    switch = "authenticationEnabled" if config.authentication_enabled else "aclEnable"
    warnings = []
    if config.in_group:
        key, host, port = "dLegerPeers", config.raft_bind_address, config.raft_address[1]
        harm = "read and change the log"
    else:
        key, host, port = "haListenPort", config.host, config.ha_port
        harm = "copy all messages"
    if not (config.is_slave or is_loopback(host) or _peers_prove_themselves(config)):
        warnings.append(
            f"{where}: {switch}=true does not protect port {port} ({key}): any host that"
            f" reaches it can {harm}. Remove peerAuthMode=permissive when it is not needed, or"
            f" let only the brokers named {config.broker_name} reach the port"
        )
    host = config.metrics_prom_exporter_host or config.host
    if config.metrics_exporter_type == "PROM" and not (config.metrics_token or is_loopback(host)):
        warnings.append(
            f"{where}: {open_to_all(config.metrics_prom_exporter_port)}, or set"
            " metricsPromExporterHost=127.0.0.1"
        )
    return warnings


def _peers_prove_themselves(config: BrokerConfig) -> bool:
    tls = config.tls
    need_certificates = (tls["tls.server.mode"], tls["tls.server.need.client.auth"]) == (
        "enforcing",
        "require",
    )
    return need_certificates or config.peer_auth_mode == "enforcing"
