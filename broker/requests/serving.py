"""The decorators with which a function becomes the handler of a request."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeVar

from ledgermq.broker.state.features import Feature
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Connection, Handler, HandlerResult

from .context import RequestContext
from .coordinator import Coordinator

Part = TypeVar("Part")
Handle = Callable[[Part, Connection, RemotingCommand], HandlerResult]
FeaturesOf = Callable[[RemotingCommand], Iterable[Feature]]
OfBroker = TypeVar("OfBroker", bound=Handle[RequestContext])
OfGroups = TypeVar("OfGroups", bound=Handle[Coordinator])


class Served(NamedTuple, Generic[Part]):
    """A registered handler.

    Attributes:
        part_of: returns the part of a broker that is the handler's first argument.
        uses: the feature that the request uses, or a function that returns its features.
    """

    handle: Handle[Part]
    part_of: Callable[[RequestContext], Part]
    uses: Feature | FeaturesOf | None

    def bind(self, broker: RequestContext) -> Handler:
        """Return the handler for one broker."""
        return partial(self.handle, self.part_of(broker))


HANDLERS: Final[dict[RequestCode, Served[Any]]] = {}


def serves(
    *codes: RequestCode, uses: Feature | FeaturesOf | None = None
) -> Callable[[OfBroker], OfBroker]:
    """Register a handler whose first argument is the whole broker.

    The row of each code says where the handler runs and who may send the request. A follower checks
    the feature gate for what a request `uses` before it forwards the request, because an older
    leader would respond only that it does not know it.
    """

    def register(handle: OfBroker) -> OfBroker:
        HANDLERS.update(dict.fromkeys(codes, Served(handle, lambda broker: broker, uses)))
        return handle

    return register


def serves_groups(
    *codes: RequestCode, uses: Feature | FeaturesOf | None = None
) -> Callable[[OfGroups], OfGroups]:
    """Like `serves`, for a handler that needs only the state of the consumer groups."""

    def register(handle: OfGroups) -> OfGroups:
        HANDLERS.update(dict.fromkeys(codes, Served(handle, lambda broker: broker.groups, uses)))
        return handle

    return register
