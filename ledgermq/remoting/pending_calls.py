"""Requests of one connection that wait for replies, matched by opaque."""

import asyncio
from collections.abc import Callable, Collection, Iterable

from ledgermq.base.clock import mono_ms
from ledgermq.base.errors import CallerError, ConnectionLostError, RequestTimeoutError
from ledgermq.base.logger import get_logger

from .codes import RequestCode
from .command import RemotingCommand

log = get_logger(__name__)

# Minimum time until the next search for late requests; a held request causes none while it waits.
_SWEEP_MS = 100
# Responses with messages can be large. One is not late while bytes of a frame arrive at least this
# often, up to a limit.
_LARGE = frozenset(
    {RequestCode.PULL_MESSAGE, RequestCode.LITE_PULL_MESSAGE, RequestCode.POP_MESSAGE}
)
_ARRIVING_MS = 3000
# The extra time for a pull or pop while a response is still arriving; then it times out.
_MAX_EXTENSION_MS = 120_000

Outcome = RemotingCommand | Exception
OnReply = Callable[[Outcome], None]
# Callback, deadline, request code and timeout in ms, and whether the callback reads the fields.
_Pending = tuple[OnReply, int, int, int, bool]


class PendingCalls:
    """Calls each callback exactly once, with the reply or an error; see `_is_late`.

    Attributes:
        remote: "ip:port" of the other side, for errors.
        arriving_ms: when a part of a frame has last arrived.
    """

    def __init__(self) -> None:
        self.remote = "?"
        self.arriving_ms = -_ARRIVING_MS
        self._pending: dict[int, _Pending] = {}
        self._sweeper: asyncio.TimerHandle | None = None
        self._sweep_ms = 0
        # The newest opaque and the excepted codes of the last `oldest_ms` that has found nothing.
        self._searched: tuple[int | None, Collection[int]] | None = None

    def __contains__(self, opaque: int) -> bool:
        return opaque in self._pending

    def add(
        self, opaque: int, code: int, timeout_ms: int, on_reply: OnReply, *, reads_fields: bool
    ) -> None:
        """Register the callback of a request; see `Connection.call_encoded`."""
        if opaque in self._pending:
            raise CallerError(f"opaque {opaque} is in use on this connection")
        deadline_ms = mono_ms() + timeout_ms
        self._pending[opaque] = (on_reply, deadline_ms, code, timeout_ms, reads_fields)
        if self._sweeper is None or deadline_ms + _SWEEP_MS < self._sweep_ms:
            self._sweep_at(deadline_ms)

    def add_all(self, opaques: list[int], code: int, timeout_ms: int, on_reply: OnReply) -> None:
        """Register one callback for several requests with new opaques; see `add`."""
        self.add(opaques[0], code, timeout_ms, on_reply, reads_fields=True)
        self._pending.update(dict.fromkeys(opaques, self._pending[opaques[0]]))

    def forget(self, opaque: int) -> None:
        """Remove the callback of a request, if it is still there."""
        self._pending.pop(opaque, None)

    def take[T](self, opaque: int, kind: type[T]) -> T | None:
        """Remove and return the callback of a request, if it has this type."""
        entry = self._pending.get(opaque)
        if entry is None or not isinstance(on_reply := entry[0], kind):
            return None
        del self._pending[opaque]
        return on_reply

    def forget_all(self, opaques: Iterable[int]) -> None:
        """`forget` each of them."""
        for opaque in opaques:
            self._pending.pop(opaque, None)

    def __bool__(self) -> bool:
        """Whether a request waits for its reply."""
        return bool(self._pending)

    def oldest_ms(self, except_codes: Collection[int]) -> int | None:
        """Return when the oldest waiting request was sent; None if there is none."""
        search = next(reversed(self._pending), None), except_codes
        if search != self._searched:  # thousands of requests may be held
            for _, deadline_ms, code, timeout_ms, _ in self._pending.values():
                if code not in except_codes:
                    return deadline_ms - timeout_ms
            self._searched = search
        return None

    def settle(self, reply: RemotingCommand) -> None:
        """Pass a reply to its callback.

        Raises:
            FrameError: its header fields cannot be read.
        """
        entry = self._pending.get(reply.opaque)
        if entry is None:
            log.debug("late reply %d from %s dropped", reply.opaque, self.remote)
            return
        if not entry[4]:
            # Decode them here, so that invalid fields close this connection.
            _ = reply.ext
        del self._pending[reply.opaque]
        entry[0](reply)

    def fail(self, reason: str) -> None:
        """Report the lost connection to every callback."""
        if self._sweeper:
            self._sweeper.cancel()
        pending, self._pending = self._pending, {}
        for on_reply, *_ in pending.values():
            on_reply(ConnectionLostError(self.remote, reason))

    def end(self, codes: Collection[int], error: Exception) -> None:
        """Pass an error to the callbacks of the requests with these codes."""
        ended = [opaque for opaque, entry in self._pending.items() if entry[2] in codes]
        for on_reply, *_ in [self._pending.pop(opaque) for opaque in ended]:
            on_reply(error)

    def _sweep(self) -> None:
        self._sweeper = None
        now_ms = mono_ms()
        late = [opaque for opaque, entry in self._pending.items() if self._is_late(entry, now_ms)]
        for opaque in late:
            on_reply, _, code, timeout_ms, _ = self._pending.pop(opaque)
            on_reply(RequestTimeoutError(self.remote, code, timeout_ms))
        if self._pending:
            self._sweep_at(min(entry[1] for entry in self._pending.values()))

    def _is_late(self, entry: _Pending, now_ms: int) -> bool:
        is_extended = entry[2] in _LARGE and now_ms - self.arriving_ms < _ARRIVING_MS
        return entry[1] + _MAX_EXTENSION_MS * is_extended <= now_ms

    def _sweep_at(self, deadline_ms: int) -> None:
        if self._sweeper is not None:
            self._sweeper.cancel()
        now_ms = mono_ms()
        self._sweep_ms = max(deadline_ms, now_ms + _SWEEP_MS)
        delay_s = (self._sweep_ms - now_ms) / 1000
        self._sweeper = asyncio.get_running_loop().call_later(delay_s, self._sweep)
