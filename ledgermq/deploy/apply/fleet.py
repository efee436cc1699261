"""The connections to all machines, each with this release and its agent."""

import base64
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from ledgermq import __version__
from ledgermq.base.release import OLDEST_PEER_VERSION
from ledgermq.deploy import fit
from ledgermq.deploy.confs import CA_FILE, confs
from ledgermq.deploy.plan import Machine
from ledgermq.deploy.service import unit_of
from ledgermq.tooling.command_line import tell
from ledgermq.tooling.errors import CommandError

from . import installer, on_machine
from .facts import Facts
from .installer import PACKAGES, Installation, Shelf
from .link import Link, LostError, Password, UnreachableError
from .package import Package, order_of
from .rollback import earlier_installations
from .standalone import Standalone
from .wish import Wish

_PART_BYTES: Final = 1 << 19


class Fleet(ExitStack):
    """The machines of a folder, within a `with` block.

    Attributes:
        links: those that are connected.
        versions: the version that each had linked at first, if any.
        earlier: in a rollback, the installation that each host returns to.
    """

    def __init__(self, wish: Wish) -> None:
        super().__init__()
        self._wish, self._password = wish, Password()
        self._shelves: dict[Machine, Shelf] = {}
        self._staged: dict[Machine, str] = {}
        self.links: dict[Machine, Link] = {}
        self.versions: dict[Machine, str] = {}
        self.earlier: dict[str, Installation] = {}

    @property
    def unreachable(self) -> list[Machine]:
        """The machines without a connection."""
        return [each for each in self._wish.plan.all_machines if each not in self.links]

    def connect(self, python: Standalone | None) -> None:
        """Connect and lock the machines in their order, so two runs cannot share them."""
        for machine in self._wish.plan.all_machines:
            with suppress(UnreachableError):
                self.links[machine], self._shelves[machine] = self._open(machine, python)
                if current := self._shelves[machine].current:
                    self.versions[machine] = current.version
                    _refuse_version(machine, current.version)
        if not self.links:
            raise CommandError("ssh reaches no machine. Check that `ssh HOST true` works.")

    def _open(self, machine: Machine, python: Standalone | None = None) -> tuple[Link, Shelf]:
        link = self.enter_context(closing(Link(machine.host, python)))
        link.open(self._password)
        return link, link.call(installer.begin)

    def install(self, package: Package, *, allows_pure: bool) -> None:
        """Install the release beside the present one, where it is missing, and start its agent."""
        having = {m: {*s.current.extras} for m, s in self._shelves.items() if s.current}
        # A new machine gets the extras of the others.
        usual = set().union(*having.values()) if having or package.given else {"dashboard"}
        extras = {each: having.get(each, usual) | self._needed(each) for each in self.links}
        threads = ThreadPoolExecutor(len(self.links))
        ends = [threads.submit(self._install, each, package, extras[each]) for each in self.links]
        threads.shutdown(wait=False)  # After Ctrl-C, they end with their connections.
        for error in [end.exception() for end in ends]:
            if error:
                raise error
        for (machine, link), end in zip(self.links.items(), ends, strict=True):
            current, target = self._shelves[machine].current, end.result()
            if current and current.is_compiled and not (target.is_compiled or allows_pure):
                raise CommandError(
                    f"{machine.host} has the C extensions, and the new installation lacks them, so"
                    f" it would be slower. Install a compiler there ({PACKAGES}), or give --package"
                    " a compiled wheel, or give --allow-pure."
                )
            if not (target.is_compiled or package.given or target == current):
                tell(f"{machine.host} gets the slower pure Python. For a compiler, {PACKAGES}")
            link.call(installer.enter, target.folder)

    def turn_back(self, package: Package) -> None:
        """Start this release's agents, and let them give the servers the earlier installations."""
        for machine in self.unreachable:
            raise CommandError(
                f"ssh cannot reach {machine.host}, and a rollback needs all machines."
            )
        shelves = {machine.host: shelf for machine, shelf in self._shelves.items()}
        self.earlier = earlier_installations(shelves, package.build)
        for machine, link in self.links.items():
            present = self._shelves[machine].current, *self._shelves[machine].staged
            own = next((e for e in present if e and e.runs and e.build == package.build), None)
            link.call(installer.enter, (own or self._install(machine, package, ())).folder)
            link.call(on_machine.aim_at, self.earlier[machine.host])

    def _needed(self, machine: Machine) -> set[str]:
        """Return the extras that the folder's servers on a machine need."""
        needs = {
            "s3": "objectStoreBucket" in self._wish.settings["broker"],
            "dashboard": machine.host == self._wish.plan.layout.dashboard,
        }
        return set(filter(needs.get, needs))

    def _install(self, machine: Machine, package: Package, extras: Collection[str]) -> Installation:
        link, shelf = self.links[machine], self._shelves[machine]
        fitting = [
            each
            for each in (shelf.current, *shelf.staged)
            if each and each.runs and each.build == package.build and {*each.extras} >= {*extras}
            if not package.python or package.python.name in Path(each.python).parts
        ]
        found = max(fitting, key=lambda each: each.is_compiled, default=None)
        if not found or (not found.is_compiled and package.may_be_compiled(shelf.can_compile)):
            tell(f"Installing ledgermq {__version__} on {machine.host} ...")
            for start in range(0, len(package.archive), _PART_BYTES):
                part = package.archive[start : start + _PART_BYTES]
                link.call(installer.upload, base64.b64encode(part).decode())
            new = link.call(installer.install, __version__, package.pip_arguments(extras))
            if new.build == package.build and (new.is_compiled or not found):
                found, self._staged[machine] = new, new.folder
            else:
                link.call(installer.discard, new.folder)
        if not found:
            raise CommandError(
                f"{package.given} has other code than this ledgermq. Build it from the same source,"
                " or install it here too."
            )
        return found

    def discard(self) -> None:
        """Remove the new installations that no machine has linked."""
        for machine, folder in self._staged.items():
            with suppress(CommandError, KeyError):
                self.links[machine].call(installer.discard, folder)

    def survey(self) -> dict[Machine, Facts]:
        """Return the state of the machines; one whose connection has ended becomes unreachable."""
        found, plan = {}, self._wish.plan
        for machine, link in list(self.links.items()):
            try:
                names = list(confs(plan, machine))
                data_dir = plan.layout.data_dir(machine.host)
                found[machine] = link.call(on_machine.survey, names, data_dir)
            except LostError:
                del self.links[machine]
        return found

    def retire(self, machine: Machine, names: Collection[str]) -> None:
        """Disable the servers with these files, on a machine that has left; its stores stay."""
        units = list(map(unit_of, names))
        try:
            if kept := next((each for each in self.links if each.host == machine.host), None):
                link, shelf = self.links[kept], self._shelves[kept]
            else:
                link, shelf = self._open(machine)
            theirs = {CA_FILE: shelf.authorities.encode("latin-1")}
            # Its address may belong to another machine by now.
            if fit.shares_ca(next(iter(self._wish.bundles.values())), theirs):
                link.call(installer.retire, units)
                what = f"{', '.join(units)} on" if kept else "the servers of"
                tell(f"Stopped {what} {machine.host}. Its store stays.")
        except CommandError as e:
            tell(f"{e} If it returns, run there: systemctl disable --now {' '.join(units)}")


def _refuse_version(machine: Machine, version: str) -> None:
    if order_of(version) > order_of(__version__):
        raise CommandError(
            f"{machine.host} has ledgermq {version}, and this is the older {__version__}. Install"
            f" {version} here, also for `apply --rollback`."
        )
    if order_of(version) < order_of(OLDEST_PEER_VERSION):
        raise CommandError(
            f"{machine.host} has ledgermq {version}, which a broker group with this release would"
            f" refuse. Upgrade to {OLDEST_PEER_VERSION} first."
        )
