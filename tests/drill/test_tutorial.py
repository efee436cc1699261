"""The service of docs/django.md, with the page's commands, on PostgreSQL and a real cluster."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from itertools import count
from pathlib import Path

import pytest

from ledgermq import sync, testing
from tests.chaos import shop
from tests.drill.fast_try import ROOT
from tests.drill.web_apps import http, python
from tests.support import free_ports, wait_until
from tests.support.group_address import accepts
from tests.support.postgres import pgbouncer, postgres

pytestmark = [pytest.mark.slow, pytest.mark.postgres, pytest.mark.timeout(600)]

PAGE = (ROOT / "docs" / "django.md").read_text("utf-8")
SENDER = "python manage.py send_outbox"
CUSTOMERS, LOCK_S, OUTAGE_S, STOCK = 6, 20, 10, 100_000


def command(start):
    """Return the words of the page's command that starts so."""
    [line] = re.findall(rf"(?m)^{start}.*", PAGE)
    return shlex.split(line, comments=True)


def run(*words):
    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout
    return done.stdout


def numbers(query):
    return [*map(int, run("psql", "-XqAt", "shop", "-c", query).split())]


@pytest.fixture
def database(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(ROOT / "examples" / "django_app", tmp_path / "app"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    with postgres() as server:
        for name, value in server.variables.items():
            monkeypatch.setenv(name, value)
        for start in ("createdb", "python manage.py migrate", "python manage.py loaddata"):
            run(*command(start))
        yield server


@pytest.mark.usefixtures("database")
def test_the_tests_of_the_tutorial():
    assert " 5 passed in " in run(*command("pytest"))


@pytest.mark.pgbouncer
def test_the_statement_timeout_holds_behind_pgbouncer(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(ROOT / "examples" / "django_app", tmp_path / "app"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    with postgres() as server, pgbouncer(server) as port:
        for name, value in server.variables.items():
            monkeypatch.setenv(name, value)
        run(*command("createdb"))
        monkeypatch.setenv("PGPORT", port)
        run(sys.executable, *command("python manage.py migrate")[1:])
        for each in port, server.variables["PGPORT"]:  # the pool's session, and a new one
            monkeypatch.setenv("PGPORT", each)
            assert run("psql", "-XqAt", "shop", "-c", "SHOW statement_timeout") == "30s\n"


class Customers:
    """Place orders all the time. They repeat no failed request, which could hide a lost message."""

    def __init__(self, port):
        self.port, self.ids, self.done = port, count(1), threading.Event()
        # The id of each accepted order -> the seconds that its request took.
        self.accepted = {}
        self.refused = 0

    def buy(self):
        while not self.done.wait(0.2):
            number, begun_s = next(self.ids), time.monotonic()
            bad = {3: {"item": "gold"}, 4: {"quantity": STOCK + 1}}.get(number % 20, {})
            order = {"id": number, "item": "tea", "quantity": 1} | bad
            with suppress(OSError, HTTPException):
                status, _ = http(self.port, "/orders", order)
                assert status in (202, 503)
                self.refused += status == 503
                if status == 202:
                    self.accepted[number] = time.monotonic() - begun_s

    def await_progress(self):
        newest = next(self.ids)
        query = f"SELECT count(*) FROM shop_reservation WHERE order_id > {newest}"
        wait_until(lambda: numbers(query)[0] >= 20, 60, "new reservations")


@pytest.mark.timeout(700)
def test_each_committed_order_is_handled_once(database, monkeypatch, capfd):
    """Two web processes, a sender and two workers run through all faults."""

    def start_worker(metrics_port):
        words = command("python manage.py reserve_stock")[1:-1]
        worker = stack.enter_context(python(*words, metrics_port))
        wait_until(lambda: accepts("127.0.0.1", metrics_port), 60, "the worker's start")
        return worker

    port, sender_port, *metrics_ports = free_ports(4)
    with testing.cluster() as cluster, ExitStack() as stack:
        monkeypatch.setenv("NAMESRV_ADDR", cluster.nameserver)
        admin = stack.enter_context(sync.Admin(timeout=20))
        options = "--bind", f"127.0.0.1:{port}", "--no-control-socket"
        web = stack.enter_context(python("-m", *command("gunicorn"), *options))
        sender = stack.enter_context(python(*command(SENDER)[1:-1], sender_port))
        workers = [*map(start_worker, metrics_ports)]
        wait_until(lambda: http(port, "/orders/1")[0] == 404, 60, "the web server")
        customers, threads = Customers(port), stack.enter_context(ThreadPoolExecutor(CUSTOMERS))
        stack.callback(customers.done.set)
        buying = [threads.submit(customers.buy) for _ in range(CUSTOMERS)]
        customers.await_progress()

        numbers(f"BEGIN; LOCK shop_order, shop_stock; SELECT pg_sleep({LOCK_S}); COMMIT")
        customers.await_progress()
        assert sum(took_s > LOCK_S / 2 for took_s in [*customers.accepted.values()]) >= 4

        with sync.Producer("other", timeout=20) as producer:
            database.crash()
            # Without a message, the workers would not notice the outage.
            producer.send("Orders", json.dumps({"id": 0, "item": "gold", "quantity": 1}))
            customers.done.wait(OUTAGE_S)
            database.start()
            producer.send_many("Orders", ["not JSON"] * 200)
        customers.await_progress()
        assert customers.refused

        web.send_signal(signal.SIGHUP)
        for number, metrics_port in enumerate(metrics_ports):
            workers[number].terminate()
            assert workers[number].wait(40) == 0
            workers[number] = start_worker(metrics_port)
            customers.await_progress()

        killed = cluster.kill_leader()
        customers.await_progress()
        cluster.restart(killed)
        customers.done.set()
        for customer in buying:
            customer.result()

        check_orders(admin, customers.accepted.keys())
        assert "messaging_process_duration_seconds_bucket" in "".join(map(metrics, metrics_ports))
        assert '\nledgermq_outbox_oldest_due_seconds{role="sender"} ' in metrics(sender_port)
    assert [process.returncode for process in (web, sender, *workers)] == [0] * 4
    logs = capfd.readouterr().err
    assert "the database is unavailable" in logs
    assert re.search(r"INFO shop.stock: order \d+ is reserved", logs)


SCENARIO = """
import os, sys, time
import django

os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
django.setup()
from django.db import connection
from django.test import Client
from ledgermq import sync, testing
from shop.models import Order, Reservation, Stock

if sys.argv[1] == "load":
    for number in range(200):
        order = {"id": number, "item": "tea", "quantity": 1}
        response = Client(SERVER_NAME="localhost").post("/orders", order, "application/json")
        assert response.status_code == 202
        time.sleep(0.1)
    testing.drain_outbox(sync.OutboxSender("shop", connection), timeout=120)
else:
    found = Order.objects.count(), Reservation.objects.count(), Stock.objects.get().available
    print("%d orders, %d reservations, %d teas" % found)
"""


@pytest.mark.usefixtures("database")
def test_ledgermq_chaos_passes(tmp_path):
    Path("scenario.py").write_text(SCENARIO)
    workers = f"--worker '{SENDER} shop' --worker 'python manage.py reserve_stock'"
    words = shlex.split(f"{workers} --check 'python scenario.py check' -- python scenario.py load")
    printed = run(sys.executable, "-m", "ledgermq", "chaos", *words)
    print(printed)
    assert f"check: 200 orders, 200 reservations, {STOCK - 200} teas" in printed
    assert shop.report(tmp_path / "app")["violations"] == []


def check_orders(admin, accepted):
    wait_until(lambda: not numbers("SELECT id FROM ledgermq_outbox"), 90, "the outbox")
    wait_until(lambda: not any(queue.lag for queue in admin.lag("stock")), 90, "the backlog")
    orders = set(numbers("SELECT id FROM shop_order"))
    good = set(numbers("SELECT id FROM shop_order WHERE item = 'tea' AND quantity = 1"))
    assert accepted <= orders
    assert set(numbers("SELECT order_id FROM shop_reservation")) == good
    assert numbers("SELECT available FROM shop_stock") == [STOCK - len(good)]
    dead = [letter.message.body for letter in admin.dead_letters("stock", max=1000)]
    assert dead.count(b"not JSON") >= 200
    assert {json.loads(body)["id"] for body in dead if body != b"not JSON"} == orders - good | {0}


def metrics(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read().decode()
