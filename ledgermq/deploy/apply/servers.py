"""Restarts one server with its new file, and puts the file back if the server fails."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from ledgermq.deploy.service import unit_of
from ledgermq.tooling.command_line import tell
from ledgermq.tooling.errors import CommandError

from . import on_machine
from .facts import Edit
from .link import Link, LostError
from .patience import Patience

# A server may still fail just after its first response, and clients need time to return to it.
_SETTLE_S: Final = 1.0

# Returns why a server is not ready, else "", and the entries that it lacks, if they are known.
Look = Callable[[], tuple[str, int | None]]


class Service:
    """A server on a machine; `pid` is 0 if it does not run."""

    def __init__(self, link: Link, edit: Edit, pid: int, timeout_s: float) -> None:
        self.edit, self._link, self._pid, self._timeout_s = edit, link, pid, timeout_s

    def __str__(self) -> str:
        return f"{unit_of(self.edit.name)} on {self._link.host}"

    def restart(self) -> None:
        """Restart it with the new release, unit and file, and wait until it answers."""
        self._link.call(on_machine.place, [self.edit])
        self._start()

    def _start(self) -> None:
        tell(f"{'Restarting' if self._pid else 'Starting'} {self} ...")
        self._pid = self._link.call(on_machine.restart, self.edit.name)
        self.wait()

    def wait(self, look: Look = lambda: ("", None)) -> None:
        """Wait until it answers, and `look` finds nothing.

        Raises:
            CommandError: it has ended, or makes no progress.
        """
        patience = Patience(self._timeout_s)
        while True:
            server = self._link.call(on_machine.progress, self.edit.name, self._pid)
            if server.has_ended:
                raise CommandError(f"{self} {server.trouble}")
            trouble, behind = (server.trouble, None) if server.trouble else look()
            if not trouble:
                return
            if not patience.lasts(server, behind):
                raise CommandError(
                    f"{self} has made no progress for {self._timeout_s:g} s: {trouble}"
                )

    @contextmanager
    def on_trial(self, look: Look = lambda: ("", None)) -> Iterator[None]:
        """Put its settings back if the block fails. The release stays, because of its formats.

        Args:
            look: tells whether it works with the old settings, as in `wait`.
        """
        try:
            yield
        except LostError:
            raise
        except CommandError as e:
            if not (keys := ", ".join(self._link.call(on_machine.put_back, self.edit.name))):
                raise
            tell(f"{e}\nPutting back {keys} ...")
            outcome = "runs again"
            try:
                self._start()
                self.wait(look)
            except CommandError as again:
                tell(str(again))
                outcome = "still fails"
            raise CommandError(
                f"{self} has failed with the new {keys}, and {outcome} with its old settings"
            ) from e

    def confirm(self) -> None:
        """End its trial, if it still answers after a moment."""
        time.sleep(_SETTLE_S)
        self.wait()
        self._link.call(on_machine.confirm, self.edit.name)
