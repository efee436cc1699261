"""Forwards the sends of one read to the leader in one write, and their responses back.

A frame only gets another opaque, the fields of a forwarded request and, with access control, this
node's signature. So no command object, task or callback exists for a send that succeeds. Every
other outcome goes to the `Gate`, which treats it like that of any forwarded request.
"""

from collections.abc import Callable
from functools import partial

from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.connection import Connection
from ledgermq.remoting.pending_calls import Outcome

from .forwarded_sends import ForwardedSends, Origin


class SendRelay:
    """Passes frames between clients and the link to the leader.

    Attributes:
        sends: those that are in flight.
    """

    def __init__(
        self,
        access: Access,
        on_outcome: Callable[[Origin, bytes, Outcome], None],
        on_responses: Callable[[], None],
    ) -> None:
        """Start empty.

        Args:
            access: checks the sends, and has the keys with which they are forwarded.
            on_outcome: gets the client's frame of each send that `respond` does not complete.
            on_responses: is called after `respond` has completed sends.
        """
        self._access = access
        self._on_outcome = on_outcome
        self._on_responses = on_responses
        self.sends = ForwardedSends()

    def forward(
        self,
        link: Connection,
        origin: Origin,
        frames: list[bytes],
        fields: dict[str, str],
        timeout_ms: int,
    ) -> int:
        """Forward frames with `fields` added, up to the first that is no usual two-way send.

        Returns:
            The number of forwarded frames.
        """
        guard, keys = self._access.guard, self._access.own_keys
        if guard and not keys:
            return 0
        data, opaques = self.sends.add(origin, frames, fields, self._access.admits)
        if opaques:
            if guard and keys:
                data = guard.fast.vouch(keys, data)
            settle = partial(self._settle, opaques)
            link.call_all(data, opaques, RequestCode.SEND_MESSAGE_V2, timeout_ms, settle)
        return len(opaques)

    def respond(self, link: Connection, frames: list[bytes], at: int) -> int:
        """Pass successful responses on to their clients; return the position of the first other."""
        responses, opaques = self.sends.complete(frames, at)
        if opaques:
            link.forget_calls(opaques)
            for client, parts in responses.items():
                client.send_bytes(b"".join(parts), is_last=True)
            self._on_responses()
        return at + len(opaques)

    def _settle(self, opaques: list[int], outcome: Outcome) -> None:
        """Handle a decoded response to one send of a batch, or the error that ends all of them."""
        if isinstance(outcome, Exception):
            ended = opaques.copy()
            opaques.clear()  # the link reports the error once for each send
        else:
            ended = [outcome.opaque]
        for opaque in ended:
            if send := self.sends.pop(opaque):
                origin, _, request = send
                self._on_outcome(origin, request, outcome)
