"""Lets one response of a leader confirm all settings that were read from it. No I/O.

Our brokers name the version of their topics and consumer groups in each response with settings.
Without that field, mqproxy reads the settings of each topic and consumer group again.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

# Settings are read again after this time, even if no version has changed.
_MAX_AGE_MS: Final = 60_000
_MAX_LEADERS: Final = 10_000


class Source(NamedTuple):
    """Where settings were read: the version of each leader by its address, and the time."""

    versions: Mapping[str, str]
    asked_ms: int


class SettingsVersions:
    """The latest version of each leader. Times are on the clock of `mono_ms`."""

    def __init__(self) -> None:
        # By address: the version, and when it was requested.
        self._latest: dict[str, tuple[str, int]] = {}
        self._routes_changed_ms = 0

    def add(self, source: Source) -> None:
        """Record the versions in responses."""
        if len(self._latest) >= _MAX_LEADERS:
            self._latest.clear()
        for address, version in source.versions.items():
            self._latest[address] = version, source.asked_ms

    def routes_changed(self, now_ms: int) -> None:
        """Confirm no earlier settings, because other leaders may have to be asked."""
        self._routes_changed_ms = now_ms

    def confirmed_ms(self, source: Source) -> int:
        """Return the latest time at which all leaders of a source had the same settings."""
        if source.asked_ms <= self._routes_changed_ms:
            return source.asked_ms
        confirmed_ms = source.asked_ms + _MAX_AGE_MS
        for address, version in source.versions.items():
            latest, asked_ms = self._latest.get(address, ("", 0))
            confirmed_ms = min(confirmed_ms, asked_ms if latest == version else source.asked_ms)
        return confirmed_ms
