"""The dashboard of a local cluster in a browser, and the steps that its tests share."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Locator, Page, expect

from ledgermq import Reject, sync
from ledgermq.local import Cluster
from tests.support import wait_until
from tests.support.browser import browser_page, running_dashboard

ZONE = "Asia/Shanghai"


@contextmanager
def dashboard(cluster: Cluster, folder: Path, **variables: str) -> Iterator[Page]:
    """The server is in UTC, and the browser is eight hours ahead."""
    problems: list[str] = []
    with (
        running_dashboard(cluster, folder, TZ="UTC", **variables) as url,
        browser_page(problems, ZONE) as page,
    ):
        page.goto(url)
        expect(page.locator(".zone")).to_contain_text(ZONE)
        yield page
    # Refused actions have the status 409.
    assert [text for text in problems if "409" not in text] == []


def visit(page: Page, path: str) -> None:
    page.goto(re.sub(r"(//[^/]+).*", r"\1", page.url) + path)


def send(cluster: Cluster, topic: str, bodies, **options) -> None:
    with sync.Producer("shop", cluster.settings.name_server) as producer:
        for body in bodies:
            producer.send(topic, body, **options)


def backlog(cluster: Cluster, topic: str, group: str, count: int) -> None:
    """Create a topic, and a consumer group that is so many messages behind."""
    with sync.Admin(cluster.settings.name_server) as admin:
        admin.create_topic(topic, queues=4)
        admin.create_group(group)
        admin.reset(group, topic, "latest")
    send(cluster, topic, map(str, range(count)))


def lag(admin: sync.Admin, group: str, topic: str) -> int:
    return sum(queue.lag for queue in admin.lag(group, topic))


def card_of(page: Page, title: str) -> Locator:
    return page.locator(".card").filter(has=page.get_by_role("heading", name=title))


def refusal(dialog: Locator) -> Locator:
    dialog.locator(".buttons > :last-child").click()
    return dialog.get_by_role("alert")


def cancel(dialog: Locator) -> None:
    dialog.get_by_role("button", name="Cancel").click()


def reject_all(cluster: Cluster, topic: str, group: str) -> None:
    """Make dead letters of a consumer group's backlog."""

    def reject(_message):
        raise Reject("wrong")

    name_server = cluster.settings.name_server
    with sync.Admin(name_server) as admin, sync.SimpleConsumer(group, topic, name_server) as worker:
        running = threading.Thread(target=worker.run, args=(reject,))
        running.start()
        wait_until(lambda: lag(admin, group, topic) == 0, 60, "the dead letters")
    running.join()


def received(worker: sync.SimpleConsumer) -> list[int]:
    """Finish all messages that arrive without a long pause, and return their sorted numbers."""
    numbers = []
    while found := worker.receive(32, timeout=3):
        for message in found:
            numbers.append(int(message.body))
            worker.ack(message)
    return sorted(numbers)
