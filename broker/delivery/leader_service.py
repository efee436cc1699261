"""The base class of the delivery services, which run on the ready leader, or on a master."""

import asyncio
import logging
from abc import abstractmethod
from typing import Final, override

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.tasks import wait_up_to
from ledgermq.broker.interfaces import Arrivals
from ledgermq.broker.log.leader_task import LeaderTask
from ledgermq.remoting.codes import ResponseCode

log = logging.getLogger(__name__)

_RETRY_S: Final = 0.5
# A problem is logged once it occurs this often in a row; a leadership transfer causes one.
_LOGGED_AT: Final = 4
# How long a request waits while a new leader reads the state of the service from the log.
_READY_S: Final = 3.0


class LeaderService(LeaderTask):
    """Recovers its state from the log when this node becomes the leader, then works in rounds.

    Attributes:
        state: the name of the recovered state, such as "open transactions".
    """

    def __init__(self, failure: str, state: str) -> None:
        """Create the service; `lead` starts it.

        Args:
            failure: the start of the warning about failed rounds.
            state: what is recovered, such as "open transactions"; errors name it until then.
        """
        super().__init__()
        self._failure = failure
        self.state = state
        # Set while the state in memory is complete.
        self._is_ready = asyncio.Event()
        # Set to end the wait for the next round.
        self._changed = asyncio.Event()

    @override
    def lead(self, ready: bool) -> None:
        self._is_ready.clear()
        super().lead(ready)

    @property
    @abstractmethod
    def is_idle(self) -> bool:
        """Whether the service has recovered its state, and no message waits in it."""

    @property
    def is_ready(self) -> bool:
        """Whether `ready` would return at once."""
        return self._is_ready.is_set()

    @abstractmethod
    def arrived(self, arrivals: Arrivals | None) -> None:
        """Handle new messages, which may be for this service; None: any queue may have some."""

    @abstractmethod
    async def store_again(self, pos: int) -> None:
        """Append the needed messages before `pos` again, because their log file will be removed.

        Raises:
            LedgerMQError: some messages were not copied, so the file must stay.
        """

    async def ready(self) -> None:
        """Wait until the state is recovered.

        Raises:
            PeerError: SERVICE_NOT_AVAILABLE after a timeout.
        """
        if self._is_ready.is_set():
            return
        try:
            async with asyncio.timeout(_READY_S):
                await self._is_ready.wait()
        except TimeoutError:
            raise PeerError(
                ResponseCode.SERVICE_NOT_AVAILABLE,
                f"this broker is still recovering the {self.state} from its log; try again",
            ) from None

    @abstractmethod
    async def _recover(self) -> None:
        """Recover the state from the log."""

    @abstractmethod
    async def _work(self) -> None:
        """Do one round, then wait until there may be more to do."""

    def _recover_again(self) -> None:
        """Stop serving, and recover the state in the next round: an append's outcome is unknown."""
        self._is_ready.clear()
        self._changed.set()

    async def _wait_for_change(self, timeout_ms: float | None) -> None:
        """Wait until `_changed` is set, or until the timeout; None: no timeout."""
        await wait_up_to(None if timeout_ms is None else timeout_ms / 1000, self._changed.wait())

    @override
    async def _run(self) -> None:
        problem, times = "", 0
        while True:
            try:
                if not self._is_ready.is_set():
                    await self._recover()
                    self._is_ready.set()
                await self._work()
                times = 0
            except LedgerMQError as e:
                times = times + 1 if str(e) == problem else 1
                problem = str(e)
                if times == _LOGGED_AT:
                    log.warning("%s at the moment: %s", self._failure, e)
                await asyncio.sleep(_RETRY_S)
