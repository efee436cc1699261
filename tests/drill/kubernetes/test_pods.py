"""The chart's pods as containers of the image, while an operator follows docs/containers.md."""

import itertools
import json
import re
import ssl
import sys
import threading
import urllib.request
from contextlib import contextmanager
from functools import partial
from ipaddress import ip_network
from pathlib import Path
from urllib.parse import urlencode

import pytest
import yaml

from ledgermq import sync
from ledgermq.dashboard.users import OPERATE, Users
from ledgermq.remoting.acl.credentials import Credentials
from tests.drill.kubernetes import CHART, CONTROL_PLANE, NO_ACCOUNTS, needs
from tests.drill.kubernetes.control_plane import MACHINES, SERVICE_RANGE, control_plane
from tests.drill.kubernetes.kubelet import Kubelet, is_ready
from tests.interop.grpc_clients import PYTHON, grpc_client
from tests.interop.old_clients import python_package
from tests.support import wait_until
from tests.support.certificates import Authority
from tests.support.cluster import ROOT
from tests.unit.docs.blocks import console_block

pytestmark = needs(*CONTROL_PLANE)

QUICK = {
    "broker": {"minReadySeconds": 0},
    "namesrv": {"minReadySeconds": 0, "readinessProbe": {"initialDelaySeconds": 5}},
    "proxy": {"enabled": False},
}
# With characters that JSON, properties files, shells and Kubernetes treat specially.
PASSWORD = 'a "long" \\ $(HOME) $$ pässword'
APP = Credentials("orders-app", "another long password")
TOPIC, KEYS = "Orders", 8


@pytest.fixture
def plane(tmp_path):
    with control_plane(tmp_path) as running:
        yield running


@pytest.fixture
def kubelet(plane):
    with Kubelet(plane) as running:
        yield running


def address(plane, service):
    spec = plane.get("service", service)["spec"]
    return f"{spec['clusterIP']}:{spec['ports'][0]['port']}"


def mqadmin(kubelet, line, pod="broker-0"):
    return kubelet.exec(pod, "mqadmin", *line.split())


class Orders:
    """Sends numbered messages with keys, and checks what an ordered consumer gets."""

    def __init__(self, plane, **options):
        self._hosts = plane.hosts
        self._options = {"nameserver": address(plane, "ledgermq")} | options
        self._numbers = itertools.count()
        self._sent = []

    @contextmanager
    def sending(self):
        """Send before, during and after the block; no send may fail."""
        is_over, failures = threading.Event(), []

        def send():
            try:
                with sync.Producer("shop", **self._options) as producer:
                    while not is_over.wait(0.05):
                        number = next(self._numbers)
                        producer.send(TOPIC, str(number), key=str(number % KEYS), timeout=60)
                        self._sent.append(number)
            except Exception as e:  # noqa: BLE001 (the test's thread asserts that there is none)
                failures.append(e)

        def wait_for_sends():
            enough = len(self._sent) + 2 * KEYS
            wait_until(lambda: failures or len(self._sent) >= enough, 120, "more sends")
            assert not failures

        sender = threading.Thread(target=send)
        with self._hosts.inside("client"):
            sender.start()
        try:
            wait_for_sends()
            yield
            wait_for_sends()
        finally:
            is_over.set()
            sender.join()

    def check(self):
        """Consume what was sent since the last check; return the broker groups that had it."""
        missing, got, groups = set(self._sent), [], set()
        options = self._options | {"start": "earliest", "ordered": True}
        with self._hosts.inside("client"), sync.Consumer("stock", TOPIC, **options) as consumer:
            for message in consumer:
                if (number := int(message.body)) in missing:
                    missing.remove(number)
                    got.append(number)
                    groups.add(message.broker_name)
                if not missing:
                    break
        assert sorted(got, key=lambda n: n % KEYS) == sorted(self._sent, key=lambda n: n % KEYS)
        self._sent.clear()
        return groups


def create_secrets(plane):
    """Return the values that use the Secrets, and the TLS context of a client."""
    authority = Authority(plane.folder)
    certificate = authority.issue("servers", tuple(map(str, ip_network(SERVICE_RANGE))))
    files = {"ca.crt": authority.path, "tls.crt": certificate}
    files["tls.key"] = certificate.with_suffix(".key")
    plane.create_secret("tls", {key: path.read_text() for key, path in files.items()})
    accounts = {"adminUser": "operator", "adminPassword": PASSWORD}
    plane.create_secret("accounts", accounts | {"serverPassword": PASSWORD[::-1]})
    plane.create_secret("peer", {"peer.secret": "0123456789abcdef" * 4})
    users = Users(plane.folder / "users.properties")
    users.add("anna", PASSWORD, OPERATE)
    plane.create_secret("users", {"users.properties": users.path.read_text()})
    values = {
        "tls": {"secretName": "tls"},
        "accounts": {"secretName": "accounts"},
        "peerAuth": {"secretName": "peer"},
    }
    return values, ssl.create_default_context(cafile=authority.path)


def create_app_user(kubelet):
    user = ("-u", APP.access_key, "-p", APP.secret_key)
    kubelet.exec("broker-0", "mqadmin", "createUser", "-c", "RaftCluster", *user)
    rule = f"-s User:{APP.access_key} -r Topic:*,Group:* -a Pub,Sub -d Allow"
    mqadmin(kubelet, f"createAcl -c RaftCluster {rule}")
    return {"access_key": APP.access_key, "secret_key": APP.secret_key}


def check_dashboard(plane):
    url = f"http://{address(plane, 'ledgermq-dashboard')}"
    no_proxy = urllib.request.ProxyHandler({})
    browser = urllib.request.build_opener(no_proxy, urllib.request.HTTPCookieProcessor())

    def page(path, form=None):
        with browser.open(url + path, form and urlencode(form).encode()) as response:
            return response.read().decode()

    with plane.hosts.inside("client"):
        login = page("/")
        assert "RaftNode00" not in login
        token = login.partition('name="token" value="')[2].partition('"')[0]
        page("/login", {"name": "anna", "password": PASSWORD, "token": token})
        wait_until(lambda: "RaftNode01" in page("/"), what="both groups in the dashboard")
        assert APP.access_key in page("/users")


def check_grpc(plane):
    python_package(PYTHON, with_dependencies=True)  # fetched here: the hosts have no way out
    trust = {"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(plane.folder / "ca.pem")}
    endpoint, home = address(plane, "mqproxy"), plane.folder / "grpc"
    with (
        plane.hosts.inside("client"),
        grpc_client("python", endpoint, home, tls=True, keys=APP, variables=trust) as session,
    ):
        session.run("receive,topic=Bills,group=billing")
        session.run("send,topic=Bills,kind=normal,bodies=a b c")
        # The group's retirement would wait for a message without an ack.
        session.until(lambda: len(session.report.of("consumed", "receive")) >= 3, 120, "acks")
        assert set(session.report.bodies("received", "receive")) == {"a", "b", "c"}


def scrape(plane):
    """Return pod name -> metrics, from the targets that the ServiceMonitor's Service has."""
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    query = "endpointslices?labelSelector=kubernetes.io/service-name=ledgermq-metrics"
    found = {}
    with plane.hosts.inside("client"):
        for each in plane.request("GET", query, api="apis/discovery.k8s.io/v1")["items"]:
            for port, endpoint in itertools.product(each["ports"] or [], each["endpoints"] or []):
                url = f"http://{endpoint['addresses'][0]}:{port['port']}/metrics"
                with browser.open(url) as response:
                    found[endpoint["targetRef"]["name"]] = response.read().decode()
    return found


def test_relay_with_users_and_tls_hides_restarts_of_the_brokers(plane, kubelet):
    values, tls = create_secrets(plane)
    plane.upgrade(values | QUICK | {"relay": {"enabled": True}})
    kubelet.wait_for_rollout()
    mqadmin(kubelet, f"updateTopic -c RaftCluster -t {TOPIC}")
    keys = create_app_user(kubelet)
    orders = Orders(plane, nameserver=address(plane, "mqrelay"), tls=tls, **keys)
    with orders.sending():
        plane.kubectl("rollout", "restart", "statefulset/broker")
        kubelet.wait_for_rollout()
    assert orders.check() == {"RaftNode00"}


def test_the_drill_of_the_guide_deletes_the_leaders_pod(plane, kubelet):
    plane.upgrade(QUICK | {"relay": {"enabled": True}})
    kubelet.wait_for_rollout()
    recipe = console_block(ROOT / "docs/drills.md", "kubectl delete pod")
    # This kubelet forwards no ports.
    recipe = recipe.replace("127.0.0.1:8080", address(plane, "mqrelay"))
    path = f"PATH='{Path(sys.executable).parent}':$PATH PYTHONPATH='{ROOT}'"
    said = plane.output("sh", "-c", f"export {path}; {recipe}", stdin="y\n")
    assert "Verdict: passed" in said, said
    assert "Warning" not in said, said


def test_scale_out_and_in_with_everything_enabled(plane, kubelet):
    values, tls = create_secrets(plane)
    plane.create_secret("more", {"hours": "123\n"})
    secret_setting = {"fileReservedTime": {"name": "more", "key": "hours"}}
    values |= QUICK | {
        "broker": QUICK["broker"] | {"secretSettings": secret_setting},
        "proxy": {"replicas": 1},
        "dashboard": {"enabled": True, "usersSecretName": "users"},
        "metrics": {"enabled": True},
        # As OpenShift assigns them.
        "podSecurityContext": {"runAsUser": 1000680000, "runAsGroup": None, "fsGroup": 1000680000},
    }
    assert "WARNING" not in plane.upgrade(values)
    kubelet.wait_for_rollout()
    config = mqadmin(kubelet, "getBrokerConfig -b localhost:10911")
    assert ["fileReservedTime", "=", "123"] in [line.split() for line in config.splitlines()]
    mqadmin(kubelet, f"updateTopic -c RaftCluster -t {TOPIC}")
    orders = Orders(plane, tls=tls, **create_app_user(kubelet))
    for variables, error in (("LEDGERMQ_SECRET_KEY=wrong", "signature"), ("JAVA_OPT=", "TLS")):
        words = ("env", variables, "mqadmin", "listUser", "-b", "localhost:10911")
        assert error in kubelet.containers["broker-0"].run(*words).stderr

    pods = plane.uids("pods")
    with orders.sending():
        plane.upgrade(values | {"groups": 2})
        kubelet.wait_for_rollout()
        assert pods.items() < plane.uids("pods").items()
        mqadmin(kubelet, f"spreadTopic -t {TOPIC} -c RaftCluster --ordered --yes")
    assert orders.check() == {"RaftNode00", "RaftNode01"}
    mqadmin(kubelet, "updateTopic -c RaftCluster -t Bills")
    mqadmin(kubelet, "updateSubGroup -c RaftCluster -g billing")
    check_grpc(plane)
    check_dashboard(plane)
    metrics = scrape(plane)
    assert metrics.keys() == {
        n for n in plane.uids("pods") if not re.search("dashboard|updater", n)
    }
    assert all("process_cpu_seconds_total" in text for text in metrics.values())

    mqadmin(kubelet, "retireGroup -b RaftNode00 --deadLetters carry --yes", pod="broker-g1-0")
    with orders.sending():
        plane.upgrade(values | {"groups": 2, "retiredGroups": ["RaftNode00"]})
        kubelet.wait_for_rollout()
    assert orders.check() == {"RaftNode01"}
    assert "broker-0" not in plane.uids("pods")
    assert "store-broker-0" in plane.uids("pvc")
    for container in kubelet.containers.values():
        assert "ssword" not in container.log.read_text()


def test_security_is_enabled_in_a_running_cluster(plane, kubelet):
    secure, tls = create_secrets(plane)
    plane.upgrade(QUICK)
    kubelet.wait_for_rollout()
    mqadmin(kubelet, f"updateTopic -c RaftCluster -t {TOPIC}")
    first_step = {
        "tls": secure["tls"] | {"mode": "permissive"},
        "accounts": secure["accounts"] | {"enforce": False},
        "peerAuth": secure["peerAuth"] | {"mode": "permissive"},
    }
    orders = Orders(plane)
    with orders.sending():
        assert "WARNING" in plane.upgrade(QUICK | first_step)
        kubelet.wait_for_rollout()
    orders.check()
    tls.load_cert_chain(plane.folder / "servers.pem", plane.folder / "servers.key")
    secure["tls"]["clientAuth"] = "require"
    orders = Orders(plane, tls=tls, **create_app_user(kubelet))
    with orders.sending():
        plane.upgrade(QUICK | secure)
        kubelet.wait_for_rollout()
    orders.check()


def test_nodes_and_volumes_change_under_load(plane, kubelet):
    def upgrade(**broker):
        return plane.upgrade(QUICK | {"broker": QUICK["broker"] | broker})

    upgrade()
    kubelet.wait_for_rollout()
    mqadmin(kubelet, f"updateTopic -c RaftCluster -t {TOPIC}")
    orders, pods = Orders(plane), plane.uids("pods")
    with orders.sending():
        commands = re.findall(r"mqadmin (addPeer .*)", upgrade(replicas=5))
        assert len(commands) == 2
        for number, command in enumerate(commands, 3):
            wait_until(partial(is_alive, kubelet, f"broker-{number}"), 120, "the new broker")
            mqadmin(kubelet, command)
        kubelet.wait_for_rollout()
        with pytest.raises(AssertionError, match="would stop broker-3, which is a member"):
            upgrade()
        for node in ("n4", "n3"):
            mqadmin(kubelet, f"removePeer -b RaftNode00 -i {node}")
        plane.kubectl(
            "wait", "pod", "broker-3", "broker-4", "--for=condition=Ready=false", "--timeout=3m"
        )
        upgrade()
        kubelet.wait_for_rollout()
        plane.kubectl("delete", "pvc", "store-broker-3", "store-broker-4")

        plane.kubectl("delete", "statefulset", "broker", "--cascade=orphan")
        upgrade(storage={"size": "50Gi"})
        kubelet.wait_for_rollout()
        assert all(plane.uids("pods")[name] == pods[name] for name in pods if "updater" not in name)

        plane.kubectl("delete", "pvc", "store-broker-1", "--wait=false")
        plane.kubectl("delete", "pod", "broker-1")
        kubelet.wait_for_rollout()
    assert plane.get("pvc", "store-broker-1")["spec"]["resources"]["requests"]["storage"] == "50Gi"
    orders.check()


def test_updates_and_drains_keep_the_majority(plane, kubelet):
    def upgrade(hours):
        settings = {"settings": {"fileReservedTime": hours}}
        plane.upgrade(QUICK | {"broker": QUICK["broker"] | settings})

    def drain(pod, timeout):
        machine = plane.get("pod", pod)["spec"]["nodeName"]
        return plane.run(
            "kubectl",
            "drain",
            machine,
            "--delete-emptydir-data",
            "--pod-selector=app=broker",
            timeout,
        )

    def updater_says(text):
        logs = [c.log for name, c in list(kubelet.containers.items()) if "updater" in name]
        return text in logs[-1].read_text()

    upgrade(1)
    kubelet.wait_for_rollout()
    mqadmin(kubelet, f"updateTopic -c RaftCluster -t {TOPIC}")
    orders, pods = Orders(plane), plane.uids("pods")
    with orders.sending():
        # broker-0 finds no machine. The updater does, because it may share one with a broker.
        used = {plane.get("pod", f"broker-{n}")["spec"]["nodeName"] for n in (1, 2)}
        plane.kubectl("cordon", *MACHINES.keys() - used)
        plane.kubectl("delete", "pod", "broker-0")
        upgrade(2)
        wait_until(partial(updater_says, "broker-2 is next; waiting for broker-0"), 120)
        assert "disruption budget" in drain("broker-1", "--timeout=3s").stderr
        assert all(plane.uids("pods")[name] == pods[name] for name in ("broker-1", "broker-2"))

        plane.kubectl("uncordon", *MACHINES)
        assert drain("broker-1", "--timeout=5m").returncode == 0
        plane.kubectl("rollout", "status", "deployment", "broker-updater", "--timeout=5m")
        for number in range(3):
            assert is_ready(pod := plane.get("pod", f"broker-{number}"))
            hours = {"name": "SETTING_fileReservedTime", "value": "2"}
            assert hours in pod["spec"]["containers"][0]["env"]
    orders.check()
    brokers = {f"broker-{number}" for number in range(3)}
    stops = [(name, ready & brokers) for name, ready in kubelet.stops if name in brokers]
    assert dict(stops).keys() == brokers
    assert all(ready == brokers - {name} for name, ready in stops)


def test_leader_creates_a_missing_endpoint_slice(plane, kubelet):
    """Argo CD applies the output of `helm template`, without EndpointSlices."""
    values = json.dumps(NO_ACCOUNTS | QUICK)
    text = plane.output("helm", "template", "mq", str(CHART), "--values=-", stdin=values)
    plane.create(*(o for o in yaml.safe_load_all(text) if o and o["kind"] != "EndpointSlice"))
    kubelet.wait_for_rollout()
    wait_until(lambda: "broker-leader" in plane.uids("endpointslices"), what="the EndpointSlice")
    wait_until(lambda: plane.endpoints("broker-leader"), what="the leader's pod in the slice")
    status = mqadmin(kubelet, f"brokerStatus -b {address(plane, 'broker-leader')}")
    assert re.search(r"brokerActive\W+true", status)
    plane.kubectl("delete", "service", "broker-leader")
    wait_until(lambda: "broker-leader" not in plane.uids("endpointslices"), 120, "its removal")


def is_alive(kubelet, pod):
    container = kubelet.containers.get(pod)
    return container and not container.run("ledgermq", "ready", "--alive").returncode
