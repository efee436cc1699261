"""The findings and notes of `mqadmin doctor` about what the brokers have installed."""

from collections.abc import Iterator, Mapping

from ledgermq.base.pausing_python import WHAT_TO_DO
from ledgermq.client.admin.status import BrokerStatus
from ledgermq.compiled import HOW_TO_COMPILE
from ledgermq.remoting.bodies.route import IS_PURE, PAUSING_PYTHON
from ledgermq.remoting.message.compression import missing_libraries

from .finding import Finding


def _own(statuses: Mapping[str, object]) -> dict[str, BrokerStatus]:
    return {a: s for a, s in statuses.items() if isinstance(s, BrokerStatus) and s.is_own}


def findings(statuses: Mapping[str, object]) -> Iterator[Finding]:
    """Yield a finding if ledgermq's brokers run different releases."""
    by_version: dict[str, list[str]] = {}
    for address, status in _own(statuses).items():
        by_version.setdefault(status.version, []).append(address)
    if len(by_version) > 1:
        groups = sorted(by_version.items(), key=lambda item: (len(item[1]), item[0]))
        others = [address for _, addresses in groups[:-1] for address in addresses]
        yield Finding(
            f"another release than the rest runs at {', '.join(others)}",
            "An upgrade is under way, or it has missed a machine or a second broker on one",
            "; ".join(f"{version}: {', '.join(addresses)}" for version, addresses in groups),
            "Finish the upgrade, and restart every broker of each machine (docs/upgrade.md)",
        )


def notes(statuses: Mapping[str, object]) -> Iterator[str]:
    """Yield notes about the brokers' Python and C extensions, and what this installation lacks."""
    if pure := [address for address, status in _own(statuses).items() if IS_PURE in status.table]:
        yield f"Note: the brokers at {', '.join(pure)} have no C extensions. {HOW_TO_COMPILE}."
    pythons = {a: status.table.get(PAUSING_PYTHON) for a, status in _own(statuses).items()}
    for version in sorted(set(filter(None, pythons.values()))):
        places = ", ".join(address for address in pythons if pythons[address] == version)
        yield f"Note: the brokers at {places} run Python {version}. {WHAT_TO_DO}."
    if missing := missing_libraries(of_all=True):
        yield (
            f"Note: this installation lacks {missing}. Its consumers and its mqproxy cannot read"
            " messages that are compressed with it."
        )
