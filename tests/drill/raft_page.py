"""The dashboard's Raft page on a new local cluster, as a user sees and clicks it."""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from subprocess import PIPE, STDOUT, Popen, run

from playwright.sync_api import Locator, Page, expect

from ledgermq.local import Cluster, on_free_ports
from tests.support.browser import browser_page, dashboard_process
from tests.support.toxiproxy import path_with_toxiproxy, toxiproxy

NODES = ("n0", "n1", "n2")


@dataclass(frozen=True)
class RaftPage:
    page: Page
    cluster: Cluster
    dashboard: Popen[str] | None = None
    problems: list[str] = field(default_factory=list)

    def node(self, name: str) -> Locator:
        return self.page.get_by_role("group", name=name, exact=True)

    def link(self, *ends: str) -> Locator:
        return self.page.get_by_role("group", name=" \N{EN DASH} ".join(sorted(ends)))

    def button(self, name: str, within: Locator | None = None) -> Locator:
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def figure(self, label: str) -> Locator:
        return self.page.locator(f"dt:text-is('{label}') + dd")

    def events(self, pattern: str) -> Locator:
        return self.page.locator(".events li").filter(has_text=re.compile(pattern))

    @property
    def notice(self) -> Locator:
        return self.page.locator(".card .notice")

    def leader(self, but: str = "") -> str:
        """Wait for a leader, and return its name."""
        wanted = re.compile(rf"^\s*(?!{but or '-'})n\d\s*$")
        while not wanted.match(name := self.figure("Leader").inner_text()):
            expect(self.figure("Leader")).to_have_text(wanted)
        return name.strip()

    def settle(self) -> str:
        """Wait until all nodes work together, and return the leader."""
        expect(self.page.locator(".card .notice.good")).to_be_visible()
        return self.leader()

    def count(self, label: str) -> int:
        return int(self.figure(label).inner_text().replace(",", ""))

    def command(self, *arguments: str, exit_code: int = 0) -> str:
        """Run `ledgermq` for the cluster of the page, and return its output."""
        folder = self.cluster.settings.folder
        path = f"{folder.parent}{os.pathsep}{os.environ['PATH']}"
        env = os.environ | {"STORE_ROOT": str(folder), "NAMESRV_ADDR": "", "PATH": path}
        line = [sys.executable, "-P", "-m", "ledgermq", *arguments]
        done = run(
            line, env=env, cwd=folder.parent, check=False, timeout=120, text=True,
            stdout=PIPE, stderr=STDOUT,
        )  # fmt: skip
        assert done.returncode == exit_code, done.stdout
        return done.stdout

    def wait_for_sends(self) -> None:
        """Wait until the load has further messages acknowledged."""
        acknowledged = self.figure("Acknowledged")
        expect(acknowledged).not_to_have_text(acknowledged.inner_text())


@contextmanager
def raft_page(
    folder: Path, deployment: str = "dledger", *, is_proxied: bool = True
) -> Iterator[RaftPage]:
    """Start a cluster, its dashboard and a browser, whose console stays clean."""
    settings, problems = on_free_ports(folder / "cluster", deployment), list[str]()
    settings = replace(settings, toxiproxy=toxiproxy() if is_proxied else None)
    cluster = Cluster(settings)
    try:
        cluster.start()
        with (
            dashboard_process(cluster, folder, PATH=path_with_toxiproxy(folder)) as (url, process),
            browser_page(problems) as page,
        ):
            page.goto(f"{url}/raft")
            yield RaftPage(page, cluster, process, problems)
    finally:
        cluster.close()
        # Only the stored settings know a toxiproxy that the dashboard has added.
        with closing(Cluster(settings.stored())) as with_proxies:
            with_proxies.stop()
    assert problems == []
