"""The decorator with which a function becomes the handler of a request."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, NamedTuple, TypeVar

from ledgermq.broker.state.features import Feature
from ledgermq.remoting.codes import RequestCode
from ledgermq.remoting.command import RemotingCommand
from ledgermq.remoting.connection import Handler, HandlerResult

from .context import RequestContext

Handle = Callable[..., HandlerResult]
FeaturesOf = Callable[[RemotingCommand], Iterable[Feature]]
H = TypeVar("H", bound=Handle)


class Served(NamedTuple):
    """A handler, and the function that returns the features that its request uses."""

    handle: Handle
    features_of: FeaturesOf | None


def bind(handle: Handle, broker: RequestContext) -> Handler:
    """Give a handler the parts of the broker that it names before the connection and the command.

    The parameter `broker` gets the whole context, and each other one the attribute of its name.
    """
    names = handle.__code__.co_varnames[: handle.__code__.co_argcount - 2]
    parts = (broker if name.endswith("broker") else getattr(broker, name) for name in names)
    return partial(handle, *parts)


HANDLERS: Final[dict[RequestCode, Served]] = {}


def serves(*codes: RequestCode, uses: Feature | FeaturesOf | None = None) -> Callable[[H], H]:
    """Register a handler, see `bind`; the row of each code says where it runs and who may send it.

    A follower checks the feature gate for what a request `uses` before it forwards the request,
    because an older leader would respond only that it does not know it.
    """
    features_of = (lambda _command: [uses]) if isinstance(uses, Feature) else uses

    def register(handle: H) -> H:
        HANDLERS.update(dict.fromkeys(codes, Served(handle, features_of)))
        return handle

    return register
