"""Reads a broker's configuration, adds the computed defaults, and checks the result."""

import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal

from ledgermq.base.config.keys import fields_of, keys_of
from ledgermq.base.config.properties import may_be_secret
from ledgermq.base.net.addresses import URL_SCHEMES, address_server_of
from ledgermq.base.net.listening import EVERY_ADDRESS
from ledgermq.process.reading import ConfigReader, Reading, Setting

from .checks import check_combinations, check_kind, suspicious_values, unusable_values
from .fields import BrokerConfig
from .inert_keys import INERT
from .machine import has_store
from .own_address import own_address
from .store_keys import QUEUE_UNIT_BYTES

__all__ = ["FIELD_OF", "KEYS", "BrokerConfig", "inert_keys", "load_config", "read_config"]

KEYS = keys_of(BrokerConfig)
FIELD_OF = fields_of(BrokerConfig)


def load_config(
    path: Path | None,
    overrides: Mapping[str, str],
    env: Mapping[str, str],
    *,
    local_ip: Callable[[], str] | None = None,
) -> tuple[BrokerConfig, list[str]]:
    """As `read_config`, but return the configuration and warnings; problems raise CallerError."""
    return read_config(path, overrides, env, local_ip=local_ip).checked()


def read_config(
    path: Path | None,
    overrides: Mapping[str, str],
    env: Mapping[str, str],
    *,
    local_ip: Callable[[], str] | None = None,
) -> Reading[BrokerConfig]:
    """Read a broker.conf, see `ConfigReader`; `local_ip` returns the default of brokerIP1."""
    reader = ConfigReader(BrokerConfig, path, overrides, env)
    reader.written[:] = _with_address_server(reader.written, env)
    reading = reader.read(inert_keys(in_group=_is_group(reader.written)))
    config = _with_user_home(_with_ignored_keys(reading.config, reader.ignored), env)
    local_ip = local_ip or partial(own_address, config.far_hosts)
    config = _with_computed_defaults(config, local_ip)
    problems = reading.problems + check_kind(config, reading.place, reader.invalid)
    warnings = reading.warnings + suspicious_values(config, reader.valid)
    found = unusable_values(config, reader.valid, reader.ignored.values(), local_ip)
    # A store shows that a broker has started with these values: keep it working.
    (warnings if has_store(config) else problems).extend(found)
    if not problems:
        problems, more = check_combinations(config, reading.place)
        warnings += more
    return Reading(config, problems, warnings, reading.place)


def inert_keys(*, in_group: bool) -> dict[str, str]:
    """Return key -> why it has no effect in this kind of broker."""
    kind: Literal["group", "standalone"] = "group" if in_group else "standalone"
    found = {name: inert[kind] for name, inert in INERT.items()}
    keys = {name: KEYS[field_name] for name, field_name in FIELD_OF.items()}
    return found | {name: k.inert[kind] for name, k in keys.items() if kind in k.inert}


def _with_address_server(settings: list[Setting], env: Mapping[str, str]) -> Iterator[Setting]:
    """Yield the settings, with the keys that a URL as namesrvAddr or a -D option stands for."""
    if not any(setting.name == "addressServerUrl" for setting in settings):
        with suppress(ValueError):
            if url := address_server_of(env):
                yield Setting("addressServerUrl", url, "JAVA_OPT")
    for setting in settings:
        if setting.name == "namesrvAddr" and setting.text.startswith(URL_SCHEMES):
            yield Setting("addressServerUrl", setting.text, setting.place)
            yield Setting("fetchNamesrvAddrByAddressServer", "true", setting.place)
        else:
            yield setting


def _with_ignored_keys(config: BrokerConfig, ignored: Mapping[str, Setting]) -> BrokerConfig:
    """Keep the settings without effect, which `-p` and getBrokerConfig show."""
    # A misspelt key can have a secret as its value.
    inert = {n: "***" if may_be_secret(f"{n}={s.text}") else s.text for n, s in ignored.items()}
    sources = {name: s.place for name, s in ignored.items()}
    return replace(config, inert=inert, sources={**config.sources, **sources})


def _with_user_home(config: BrokerConfig, env: Mapping[str, str]) -> BrokerConfig:
    """Put the store into the folder of -Duser.home, unless storePathRootDir is set."""
    home = env.get("LEDGERMQ_USER_HOME")
    if not home or "store_path_root_dir" in config.sources:
        return config
    sources = {**config.sources, "store_path_root_dir": "environment LEDGERMQ_USER_HOME"}
    return replace(config, store_path_root_dir=Path(home) / "store", sources=sources)


def _is_group(entries: list[Setting]) -> bool:
    """Whether the last enableDLegerCommitLog is true; the reader needs it before all keys."""
    values = [e.text for e in entries if e.name == "enableDLegerCommitLog"]
    return bool(values) and values[-1].lower() == "true"


def _bound_address(config: BrokerConfig) -> str:
    """The one address that the broker listens on; "" when it listens on all."""
    return "" if config.host in EVERY_ADDRESS else config.host


def _with_computed_defaults(config: BrokerConfig, local_ip: Callable[[], str]) -> BrokerConfig:
    """Add the defaults that depend on this machine or on other keys; a master's id is 0."""
    own_name = config.dleger_group if config.in_group else host_name()
    config = replace(
        config,
        follows_address=not (config.broker_ip1 or _bound_address(config)),
        broker_name=config.broker_name or own_name,
        broker_ip1=config.broker_ip1 or _bound_address(config) or local_ip(),
        ha_listen_port=config.ha_listen_port or config.listen_port + 1,
        mapped_file_size_consume_queue=_whole_units(config.mapped_file_size_consume_queue),
    )
    if config.in_group or config.broker_role == "SLAVE" or config.broker_id == 0:
        return config
    sources = {name: place for name, place in config.sources.items() if name != "broker_id"}
    return replace(config, broker_id=0, sources=sources)


def _whole_units(size_bytes: int) -> int:
    return -(-size_bytes // QUEUE_UNIT_BYTES) * QUEUE_UNIT_BYTES


def host_name() -> str:
    """This machine's name, the default of brokerName as in upstream."""
    return socket.gethostname() or "DEFAULT_BROKER"
