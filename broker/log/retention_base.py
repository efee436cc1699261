"""The part of retention that both engines share: it measures, asks `decide`, and refuses sends."""

import logging
from collections.abc import Callable, Sequence

from ledgermq.base.errors import PeerError
from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.dledger.host import Host
from ledgermq.dledger.raft.disks import DiskReport
from ledgermq.remoting.bodies.route import DiskState

from .disk_gauge import SURVEY_SHARE, DiskGauge
from .engine import FindUnread
from .forced_removal import ForcedRemoval
from .holds import Unread
from .retention_rules import REQUESTED_CHECKS, Action, AgeClock, LogFile, Measurements, decide
from .spare_file import SpareFile

log = logging.getLogger(__name__)


class RetentionBase:
    """An engine's retention lists its files, and removes those that the action names.

    Attributes:
        gauge: the use of this node's disk, and the sends that it refuses.
        clock: for the age of messages.
    """

    def __init__(
        self,
        config: BrokerConfig,
        host: Host,
        gauge: DiskGauge,
        clock: AgeClock,
        *,
        find_unread: FindUnread,
        hour: Callable[[], int],
    ) -> None:
        """`hour` returns the local hour of the day; see `EngineEvents` for `find_unread`."""
        self._config = config
        self._mono_ms = host.mono_ms
        self.gauge = gauge
        self.clock = clock
        self._find_unread = find_unread
        self._hour = hour
        self._forced = ForcedRemoval()
        self._spare = SpareFile(config, host, gauge)
        self._requested_checks = 0
        self._action = Action()
        # The end of the log at the last survey of the holds, and at the last request for one.
        self._surveyed_pos = self._grown_pos = 0
        gauge.listeners.append(self._follow_growth)

    def _follow_growth(self) -> None:
        """Small messages can reach the limit of their notes long before the disk is full."""
        if self.gauge.end_pos - self._grown_pos > SURVEY_SHARE * self.gauge.use.size:
            self._grown_pos = self.gauge.end_pos
            self.gauge.hurry()

    def remove_expired(self) -> None:
        """Let the next checks remove expired files at any hour."""
        self._requested_checks = REQUESTED_CHECKS

    def forget_holds(self) -> None:
        """End the refusals of holds; call it when this node no longer leads."""
        self._surveyed_pos = 0
        self._follow(Action())

    def _measurements(
        self,
        files: Sequence[LogFile],
        begin_pos: int,
        needed_bytes: int,
        *,
        is_low: bool,
        majority: DiskReport | None = None,
    ) -> Measurements:
        """Return all measurements but the holds; `is_low`: files expire at any hour."""
        config, gauge = self._config, self.gauge
        is_near = majority is not None and majority.percent > config.disk_max_used_percent
        return Measurements(
            files,
            begin_pos,
            gauge.end_pos,
            now_ms=self.clock.now_ms(config.file_reserved_hours),
            steady_ms=self._mono_ms(),
            expired_ms=self.clock.expired_ms(config.file_reserved_hours),
            unheld_ms=self.clock.expired_ms(24 * config.unread_reserved_days),
            hour=None if is_low or self._requested_checks else self._hour(),
            needed_bytes=needed_bytes,
            use=gauge.use,
            limits=gauge.limits,
            is_near=is_near or gauge.state is not DiskState.FINE,
            majority=majority,
            shortage=self._action.shortage,
        )

    async def _decide(self, m: Measurements, unkept_pos: int, *, is_regular: bool) -> Action | None:
        """Add the holds from a position on, and apply the refusals; None: the holds are unknown.

        A survey visits all consumer groups, so it runs only if it can change the action.
        """
        action, last = decide(self._config, m), self._action
        has_grown = self._grown_pos > self._surveyed_pos
        is_watched = is_regular and bool(m.is_near or last.warnings)
        was_short = last.refusals.holds or last.hands_over
        if not (action.files or m.needed_bytes or was_short or has_grown or is_watched):
            self._action = last._replace(waits_for_archive=action.waits_for_archive)
            return action
        unread = Unread()
        if self._config.unread_reserved_days:
            try:
                unread = await self._find_unread(unkept_pos, m.unheld_ms)
            except PeerError as e:
                log.info("old log files stay until the unread messages are known: %s", e.remark)
                return None
        self._surveyed_pos = m.end_pos
        self._follow(decide(self._config, m._replace(unread=unread)))
        return self._action

    def _follow(self, action: Action) -> None:
        self._action = action
        self.gauge.hold(action.refusals, action.warnings)
