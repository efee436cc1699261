"""Stands in for the kubelets: runs each scheduled pod on a host of its own, and reports its state.

It repeats each probe until that succeeds once, and then follows the readiness probe. It restarts
nothing: a container that ends by itself, or outlasts its grace period, fails the test.
"""

import asyncio
import os
import socket
import threading
from base64 import b64decode
from contextlib import closing
from datetime import UTC, datetime
from http.client import HTTPConnection

from tests.drill.kubernetes.container import Container
from tests.drill.kubernetes.control_plane import MACHINES
from tests.drill.kubernetes.services import Services
from tests.support import podman, wait_until

_POLL_S = 0.4
_PROBE_PAUSE_S = 2.0


class Kubelet:
    """Runs the pods of the namespace while its `with` block lasts.

    Attributes:
        containers: the latest container of each pod name.
        stops: the name of each pod that was deleted, with those that were still ready then.
    """

    def __init__(self, plane):
        podman.require_image()
        self.containers, self.stops = {}, []
        self._were_ready = set()
        self._plane, self._folder = plane, plane.folder
        self._services = Services(plane.folder / "hosts")
        self._deletions = {}
        self._is_ending = False
        self._failure = None
        self._thread = threading.Thread(target=self._run)

    def __enter__(self):
        with self._plane.hosts.inside("client"):
            self._thread.start()
        return self

    def __exit__(self, *_):
        self._is_ending = True
        self._thread.join()
        self._check()

    def exec(self, pod, *words):
        """Return the output of a command in a pod."""
        done = self.containers[pod].run(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def wait_for_rollout(self):
        """Wait until every workload has all its pods, up to date and ready, and no others."""

        def is_done():
            self._check()
            with self._plane.hosts.inside("client"):
                kinds = ("statefulsets", "deployments")
                workloads = [w for kind in kinds for w in self._list(kind, "apis/apps/v1")]
                pods = self._list("pods")
            wanted = sum(w["spec"]["replicas"] for w in workloads)
            return len(pods) == wanted and all(map(_is_rolled_out, workloads))

        wait_until(lambda: is_done() or self._thread.join(_POLL_S), 600, "the rollout")

    def _check(self):
        if self._failure:
            raise self._failure

    def _list(self, kind, api="api/v1"):
        return self._plane.request("GET", kind, api=api)["items"]

    def _run(self):
        try:
            asyncio.run(self._follow())
        except Exception as e:  # noqa: BLE001 (the test's thread raises it)
            self._failure = e

    async def _follow(self):
        with closing(self._services):
            async with asyncio.TaskGroup() as group:
                tasks = []
                while not self._is_ending:
                    pods, services = self._list("pods"), self._list("services")
                    slices = self._list("endpointslices", "apis/discovery.k8s.io/v1")
                    await self._services.update(services, slices, pods)
                    for pod in (p for p in pods if "nodeName" in p["spec"]):
                        uid = pod["metadata"]["uid"]
                        if uid not in self._deletions:
                            self._deletions[uid] = asyncio.Event()
                            tasks.append(group.create_task(self._run_pod(pod)))
                        if _is_deleted(pod) and not self._deletions[uid].is_set():
                            ready = {p["metadata"]["name"] for p in pods if is_ready(p)}
                            self.stops.append((pod["metadata"]["name"], ready))
                            self._deletions[uid].set()
                    await asyncio.sleep(_POLL_S)
                # First, or connections that arrive while the pods end would stay open.
                self._services.close()
                await asyncio.sleep(_POLL_S)
                for task in tasks:
                    task.cancel()

    async def _run_pod(self, pod):
        name = pod["metadata"]["name"]
        container = self.containers[name] = self._start(pod)
        probing = asyncio.create_task(self._probe(pod, container))
        try:
            while not self._deletions[pod["metadata"]["uid"]].is_set():
                assert container.process.poll() is None, f"{name}: {container.log.read_text()}"
                if probing.done():
                    probing.result()
                await asyncio.sleep(_POLL_S)
            # A process 1 ignores SIGTERM until it has a handler, so one that is starting is killed.
            probing.cancel()
            if pod["metadata"]["uid"] in self._were_ready:
                await asyncio.to_thread(_stop, pod, container)
            await asyncio.to_thread(container.kill)
            self._plane.request("DELETE", f"pods/{name}?gracePeriodSeconds=0")
        finally:
            probing.cancel()
            container.kill()

    def _start(self, pod):
        hosts = self._plane.hosts
        host = f"pod{len(hosts.addresses)}"
        pod["status"] = {"podIP": hosts.add(host), "hostIP": MACHINES[pod["spec"]["nodeName"]]}
        self._report(pod, is_ready=False)
        folder = self._folder / f"{host}-{pod['metadata']['name']}"
        volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
        mounts = {
            m["mountPath"]: self._volume(pod, volumes[m["name"]], folder / m["name"])
            for m in pod["spec"]["containers"][0].get("volumeMounts", [])
        }
        mounts["/etc/hosts"] = self._folder / "hosts", True
        return Container(folder, hosts.namespace(host), pod, self._variables(pod), mounts)

    def _report(self, pod, *, is_ready):
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = pod["status"] | {"phase": "Running", "conditions": [ready]}
        [spec] = pod["spec"]["containers"]
        status["containerStatuses"] = [{"name": spec["name"], "state": {"running": {}}}]
        self._plane.request("PATCH", f"pods/{pod['metadata']['name']}/status", {"status": status})

    async def _probe(self, pod, container):
        [spec] = pod["spec"]["containers"]

        async def passes(kind):
            return kind not in spec or await asyncio.to_thread(_passes, spec[kind], pod, container)

        async def wait_for(kind):
            while not await passes(kind):  # noqa: ASYNC110
                await asyncio.sleep(_PROBE_PAUSE_S)

        readiness = spec["readinessProbe"]
        await asyncio.sleep(readiness.get("initialDelaySeconds", 0))
        await wait_for("startupProbe")
        await wait_for("livenessProbe")
        while True:
            await wait_for("readinessProbe")
            self._were_ready.add(pod["metadata"]["uid"])
            self._report(pod, is_ready=True)
            failures = 0
            while failures < readiness["failureThreshold"]:
                await asyncio.sleep(readiness["periodSeconds"])
                failures = 0 if await passes("readinessProbe") else failures + 1
            self._report(pod, is_ready=False)

    def _secret(self, name):
        data = self._plane.request("GET", f"secrets/{name}")["data"]
        return {key: b64decode(value).decode() for key, value in data.items()}

    def _volume(self, pod, volume, folder):
        """Fill a volume; return its folder, and whether it is read-only."""
        if claim := volume.get("persistentVolumeClaim"):
            bound = self._plane.request("GET", f"persistentvolumeclaims/{claim['claimName']}")
            return _writable(self._folder / bound["spec"]["volumeName"]), False
        _writable(folder)
        if "projected" in volume:
            self._plane.write_account(pod["spec"]["serviceAccountName"], folder)
        elif source := volume.get("configMap"):
            data = self._plane.request("GET", f"configmaps/{source['name']}")["data"]
            for name, text in data.items():
                (folder / name).write_text(text)
        elif source := volume.get("secret"):
            data = self._secret(source["secretName"])
            for item in source["items"]:
                (folder / item["path"]).write_text(data[item["key"]])
                (folder / item["path"]).chmod(source["defaultMode"])
                os.chown(folder / item["path"], 0, pod["spec"]["securityContext"]["fsGroup"])
        return folder, "emptyDir" not in volume

    def _variables(self, pod):
        found = dict(self._plane.variables)
        for service in self._list("services") if pod["spec"]["enableServiceLinks"] else ():
            name, spec = service["metadata"]["name"].upper().replace("-", "_"), service["spec"]
            if spec["clusterIP"] != "None":
                found[f"{name}_SERVICE_HOST"] = spec["clusterIP"]
                found[f"{name}_PORT"] = f"tcp://{spec['clusterIP']}:{spec['ports'][0]['port']}"
        for variable in pod["spec"]["containers"][0].get("env", []):
            match variable:
                case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key} as reference}}:
                    if reference.get("optional") and key not in self._secret(secret):
                        continue
                    value = self._secret(secret)[key]
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    part, field = path.split(".")
                    value = pod[part][field]
                case _:
                    value = variable["value"].replace("$$", "$")
            found[variable["name"]] = value
        return found


def is_ready(pod):
    conditions = {(c["type"], c["status"]) for c in pod["status"].get("conditions", [])}
    return ("Ready", "True") in conditions and not _is_deleted(pod)


def _is_deleted(pod):
    return "deletionTimestamp" in pod["metadata"]


def _writable(folder):
    folder.mkdir(parents=True, exist_ok=True)
    folder.chmod(0o777)
    return folder


def _is_rolled_out(workload):
    status, wanted = workload["status"], workload["spec"]["replicas"]
    is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
    return is_current and status.get("updatedReplicas") == status.get("readyReplicas") == wanted


def _passes(probe, pod, container):
    if "exec" in probe:
        return container.run(*probe["exec"]["command"]).returncode == 0
    named = {p.get("name"): p["containerPort"] for p in pod["spec"]["containers"][0]["ports"]}
    port = (probe.get("tcpSocket") or probe["httpGet"])["port"]
    address = pod["status"]["podIP"], named.get(port, port)
    try:
        if "tcpSocket" in probe:
            socket.create_connection(address, 5).close()
            return True
        with closing(HTTPConnection(*address, timeout=5)) as server:
            server.request("GET", probe["httpGet"]["path"])
            return server.getresponse().status < 400
    except OSError:
        return False


def _stop(pod, container):
    if lifecycle := pod["spec"]["containers"][0].get("lifecycle"):
        container.run(*lifecycle["preStop"]["exec"]["command"]).check_returncode()
    container.terminate()
    code = container.process.wait(pod["spec"]["terminationGracePeriodSeconds"])
    assert code == 0, container.log.read_text()
