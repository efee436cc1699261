"""etcd, API server, controller manager and scheduler on the host `client`."""

import json
import os
import ssl
import subprocess
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection

from tests.drill.kubernetes import CHART, NO_ACCOUNTS
from tests.support import wait_until
from tests.support.certificates import Authority
from tests.support.hosts import Hosts

NAMESPACE, RELEASE = "shop", "mq"
# Machines and Services are in the hosts' network, so that pods reach them without routes.
MACHINES = {f"machine-{n}": f"10.77.0.{n + 120}" for n in range(5)}
SERVICE_RANGE = "10.77.0.128/25"
_API_SERVICE = "10.77.0.129"
_VOLUMES = 32
_TOKEN = "administrator-of-this-test"
_CONTROLLERS = (
    "statefulset", "deployment", "replicaset", "endpointslice", "disruption", "garbage-collector",
    "serviceaccount", "persistentvolume-binder", "persistentvolumeclaim-protection",
    "root-ca-certificate-publisher",
)  # fmt: skip


@contextmanager
def control_plane(folder, *more_hosts):
    """Yield a running control plane with machines, volumes and the namespace, but no kubelet."""
    with Hosts(*more_hosts, "client") as hosts, ExitStack() as stack:
        plane = ControlPlane(hosts, folder)
        plane.start(stack)
        yield plane


class ControlPlane:
    def __init__(self, hosts, folder):
        self.hosts, self.folder = hosts, folder
        self.host = hosts.addresses["client"]
        self.authority = Authority(folder, "kubernetes-ca")
        self.variables = {"KUBERNETES_SERVICE_HOST": self.host, "KUBERNETES_SERVICE_PORT": "6443"}
        self._tls = ssl.create_default_context(cafile=self.authority.path)
        self._env = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": "kubeconfig"}

    def start(self, stack):
        self._write_kubeconfig()
        self._start_api_server(stack)
        client = ("--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false")
        controllers = ",".join(f"{name}-controller" for name in _CONTROLLERS)
        self._spawn(
            stack,
            "kube-controller-manager",
            *client,
            f"--controllers={controllers}",
            f"--root-ca-file={self.authority.path}",
        )
        self._spawn(stack, "kube-scheduler", *client)
        self.kubectl("create", "namespace", NAMESPACE)
        self.enforce("restricted")
        self.add_machines(stack)

    def add_machines(self, _stack):
        self.create(*map(_machine, MACHINES), *map(_volume, range(_VOLUMES)))

    def _write_kubeconfig(self):
        server = {"server": f"https://{self.host}:6443"}
        server["certificate-authority"] = str(self.authority.path)
        context = {"cluster": "test", "user": "test", "namespace": NAMESPACE}
        parts = {"cluster": server, "user": {"token": _TOKEN}, "context": context}
        config = {f"{kind}s": [{"name": "test", kind: part}] for kind, part in parts.items()}
        config |= {"apiVersion": "v1", "kind": "Config", "current-context": "test"}
        (self.folder / "kubeconfig").touch(mode=0o600)
        (self.folder / "kubeconfig").write_text(json.dumps(config))

    def _start_api_server(self, stack):
        certificate = self.authority.issue("api", (self.host, _API_SERVICE))
        key = certificate.with_suffix(".key")
        (self.folder / "tokens").write_text(f"{_TOKEN},admin,1,system:masters\n")
        etcd = "http://127.0.0.1:2379"
        self._spawn(
            stack, "etcd", "--unsafe-no-fsync", f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}", "--listen-peer-urls=http://127.0.0.1:2380",
        )  # fmt: skip
        self._spawn(
            stack, "kube-apiserver", f"--etcd-servers={etcd}", "--authorization-mode=RBAC",
            f"--bind-address={self.host}", f"--advertise-address={self.host}", "--secure-port=6443",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", "--cert-dir=.",
            "--token-auth-file=tokens", f"--service-cluster-ip-range={SERVICE_RANGE}",
            f"--service-account-issuer=https://{self.host}:6443",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
            "--kubelet-preferred-address-types=InternalIP",
            # No kubelet reports that the machines are ready.
            "--disable-admission-plugins=TaintNodesByCondition",
        )  # fmt: skip
        is_ready = ("kubectl", "get", "--raw=/readyz")
        wait_until(lambda: not self.run(*is_ready).returncode, 120, "the API server")

    def _spawn(self, stack, *words):
        out = stack.enter_context((self.folder / f"{words[0]}.log").open("w"))
        command = self.hosts.command("client", *words)
        process = subprocess.Popen(command, cwd=self.folder, env=self._env, stdout=out, stderr=out)
        stack.enter_context(process)
        stack.callback(process.kill)

    def run(self, *words, stdin=""):
        return subprocess.run(
            self.hosts.command("client", *words), cwd=self.folder, env=self._env, input=stdin,
            capture_output=True, text=True, check=False,
        )  # fmt: skip

    def output(self, *words, stdin=""):
        done = self.run(*words, stdin=stdin)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def kubectl(self, *words, stdin=""):
        return self.output("kubectl", *words, stdin=stdin)

    def upgrade(self, values, *options, release=RELEASE, chart=CHART):
        """Install or upgrade the chart; return its notes."""
        words = ("upgrade", "--install", release, str(chart), "--values=-", *options)
        return self.output("helm", *words, stdin=json.dumps(NO_ACCOUNTS | values))

    def enforce(self, level):
        """Set the Pod Security level of the namespace."""
        label = f"pod-security.kubernetes.io/enforce={level}"
        self.kubectl("label", "--overwrite", "namespace", NAMESPACE, label)

    def create(self, *objects):
        items = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("create", "--filename=-", stdin=json.dumps(items))

    def create_secret(self, name, data):
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}
        self.create(secret | {"stringData": data})

    def get(self, kind, name):
        return json.loads(self.kubectl("get", kind, name, "--output=json"))

    def uids(self, kind):
        """Return name -> UID; an object that was created again has another UID."""
        items = json.loads(self.kubectl("get", kind, "--output=json"))["items"]
        return {item["metadata"]["name"]: item["metadata"]["uid"] for item in items}

    def endpoints(self, service):
        """Return the addresses in the EndpointSlice of a group address."""
        found = self.get("endpointslice", service).get("endpoints") or []
        return [address for e in found if e["conditions"]["ready"] for address in e["addresses"]]

    def write_account(self, name, folder):
        """Write the files that a pod of this ServiceAccount gets; return its token."""
        token = self.kubectl("create", "token", name).strip()
        ca = self.authority.path.read_text()
        for file, text in {"token": token, "namespace": NAMESPACE, "ca.crt": ca}.items():
            (folder / file).write_text(text)
        return token

    def request(self, method, path, body=None, api="api/v1"):
        """Call the API without starting kubectl. The thread must be inside the host `client`."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {_TOKEN}", "Content-Type": f"application/{kind}"}
        url = path if path.startswith("/") else f"/{api}/namespaces/{NAMESPACE}/{path}"
        with closing(HTTPSConnection(self.host, 6443, context=self._tls)) as server:
            server.request(method, url, body and json.dumps(body), headers)
            response = server.getresponse()
            found = json.load(response)
        assert response.status < 300, found
        return found


def _machine(name):
    metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
    status = {"capacity": {"cpu": "8", "memory": "16Gi", "pods": "50"}}
    return {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}


def _volume(number):
    """Return a PersistentVolume. Its path is never used: `Kubelet` keeps a folder for each."""
    metadata = {"name": f"volume-{number}"}
    spec = {"capacity": {"storage": "100Gi"}, "accessModes": ["ReadWriteOnce"]}
    spec["hostPath"] = {"path": f"/volumes/{number}"}
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
