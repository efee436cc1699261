"""The servers' declarations of their keys, which say what `apply` may do with each."""

from functools import cache

from ledgermq.base.config.keys import Apply, Key, keys_of
from ledgermq.base.net.tls import settings as tls_settings
from ledgermq.process.configuration import ServerConfig


def config_class(kind: str) -> type[ServerConfig] | None:
    """Return the configuration of a kind of server; a dashboard has none."""
    # The other commands of `ledgermq` must start without these modules.
    from ledgermq.broker.config.fields import BrokerConfig  # noqa: PLC0415
    from ledgermq.namesrv.config import NamesrvConfig  # noqa: PLC0415
    from ledgermq.proxy.config import ProxyConfig  # noqa: PLC0415

    classes: dict[str, type[ServerConfig]] = {
        "broker": BrokerConfig, "namesrv": NamesrvConfig, "proxy": ProxyConfig,
    }  # fmt: skip
    return classes.get(kind)


@cache
def declared(kind: str) -> dict[str, Key]:
    """Return the keys that have an effect in a kind of server, by their names and aliases."""
    config = config_class(kind)
    keys = [*keys_of(config).values(), *tls_settings.KEYS.values()] if config else []
    return {name: key for key in keys for name in (key.name, *key.aliases)}


def names_of(kind: str, *rules: Apply) -> list[str]:
    """Return the names and aliases of the keys that have one of these rules."""
    return [name for name, key in declared(kind).items() if key.apply in rules]
