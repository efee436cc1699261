"""The parts of a broker that start, follow its leadership and close, as one list."""

from collections.abc import Callable, Iterable, Mapping

from .log.closing import close_all

# An interval in seconds, and what to do after each.
Job = tuple[float, Callable[[], None]]


class BrokerService:
    """A part of a broker; it overrides the steps that concern it.

    Attributes:
        appends: the service writes records of its own, so a stopping broker closes it before
            waiting for the last commits.
    """

    appends = False

    async def prepare(self) -> None:
        """Do what must be done before clients can connect."""

    async def start(self) -> None:
        """Start; the broker listens, and does not lead yet."""

    async def joined(self) -> None:
        """Continue; the broker has joined its group, and registers."""

    def jobs(self) -> Iterable[Job]:
        """Return what to repeat while the broker runs."""
        return ()

    def lead(self, ready: bool) -> None:
        """Start a leader's work when the broker accepts messages; stop when it no longer does."""

    async def handed_over(self) -> None:
        """Wait until clients can do without this node, which stops and has handed leadership over.

        The node forwards requests meanwhile. It cancels the wait when no other node leads.
        """

    def status(self) -> Mapping[str, str]:
        """Return entries for the broker's runtime information."""
        return {}

    async def close(self) -> None:
        """Stop; the service may not have started."""


class Services(list[BrokerService]):
    """The services that are not closed, in the order of their start."""

    def lead(self, ready: bool) -> None:
        """Pass a change of leadership on."""
        for service in self:
            service.lead(ready)

    async def handed_over(self) -> None:
        """Wait until every service reports that clients no longer need this node."""
        for service in self:
            await service.handed_over()

    def status(self) -> dict[str, str]:
        """Return the entries of all."""
        return {key: text for one in self for key, text in one.status().items()}

    async def close(self, *, only_appending: bool = False) -> None:
        """Close services, the last one first, even if one fails; then raise the first error."""
        closing = [one for one in reversed(self) if one.appends or not only_appending]
        self[:] = [one for one in self if one not in closing]
        await close_all(one.close for one in closing)
