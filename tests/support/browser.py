"""Debian's Chromium without a window, for the pages of the dashboard."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Locator, Page, expect, sync_playwright

from ledgermq.local import Cluster
from tests.support.output import read_line

# The machine may be busy.
PATIENCE_MS = 30_000
_ARGUMENTS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-first-run",
]


@contextmanager
def browser_page(problems: list[str], zone: str = "UTC") -> Iterator[Page]:
    """Open a browser; `problems` gets the errors in its console."""
    expect.set_options(timeout=PATIENCE_MS)
    path = os.environ.get("CHROMIUM") or shutil.which("chromium")
    assert path, "chromium is missing: apt-get install chromium, or set CHROMIUM"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=path, args=_ARGUMENTS)
        page = browser.new_page(
            viewport={"width": 1280, "height": 800}, locale="en-US", timezone_id=zone
        )
        page.set_default_timeout(PATIENCE_MS)
        page.on(
            "console",
            lambda message: problems.append(message.text) if message.type == "error" else None,
        )
        page.on("pageerror", lambda error: problems.append(str(error)))
        yield page
        browser.close()


def open_dialog(page: Page, button: str, **fields: str) -> Locator:
    """Open the dialog of an action, and fill it in."""
    page.get_by_role("button", name=button, exact=True).first.click()
    dialog = page.locator("dialog[open]")
    for label, value in fields.items():
        dialog.get_by_label(re.compile(f"^{label}")).fill(value)  # a hint may name another field
    return dialog


def press(page: Page, button: str, **fields: str) -> None:
    """Open the dialog of an action, fill it in and send it."""
    dialog = open_dialog(page, button, **fields)
    dialog.get_by_role("button", name=button, exact=True).click()
    expect(dialog).to_have_count(0)


def check_layout(page: Page, picture: Path) -> None:
    """Assert that a page fits a desktop and a phone in both languages, and store its pictures."""
    for language, other in (("en", "中文"), ("zh", "English")):
        for width in (390, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            expect(page.locator("html")).to_have_attribute("lang", re.compile(f"^{language}"))
            page.screenshot(path=f"{picture}-{language}-{width}.png", full_page=True)
            assert page.evaluate("document.documentElement.scrollWidth") <= width, picture
        with page.expect_navigation():
            page.get_by_role("button", name=other).click()


@contextmanager
def running_dashboard(
    cluster: Cluster, folder: Path, *options: str, **variables: str
) -> Iterator[str]:
    """Run `ledgermq dashboard` for a local cluster, and yield the address that it prints."""
    with dashboard_process(cluster, folder, *options, **variables) as (url, _):
        yield url


@contextmanager
def dashboard_process(
    cluster: Cluster, folder: Path, *options: str, **variables: str
) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    """Like `running_dashboard`, with the process."""
    env = os.environ | {
        "STORE_ROOT": str(cluster.settings.folder),
        "ROCKETMQ_LOG_HOME": str(folder),
        "NAMESRV_ADDR": "",
        **variables,
    }
    command = [sys.executable, "-P", "-m", "ledgermq", "dashboard", "--port", "0", *options]
    with subprocess.Popen(
        command, cwd=folder, env=env, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            [found] = re.findall(r"http://[^\s/]+", read_line(process, "http://"))
            yield found, process
        finally:
            process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0
