"""Replace the outdated pods of a broker group, without taking the group below its majority.

    python update.py

A rolling update of Kubernetes deletes the next pod even while another one is down, and ignores the
disruption budget. So the StatefulSet has the strategy OnDelete, and this script chooses the pods.
It evicts them, so that the API server decides between an update and a simultaneous drain. The file
/tmp/updated exists while all pods are current and ready. Like start.py, the script uses only the
standard library.
"""

# ruff: noqa: INP001, T201 (a script of the chart, in no package)

import json
import os
import signal
import ssl
import sys
import time
from contextlib import closing
from datetime import datetime
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, NamedTuple

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_UPDATED = Path("/tmp/updated")
_PAUSE_S = 2.0
_TIMEOUT_S = 10.0
_DONE = "all pods are current and ready"


class Pod(NamedTuple):
    """The state of a pod. It is available when it has been ready for minReadySeconds."""

    name: str
    is_outdated: bool = False
    is_running: bool = False
    is_ready: bool = False
    is_available: bool = False


def plan(pods: list[Pod], *, may_pause: bool) -> Pod | str:
    """Return the pod to replace now, or why there is none.

    Args:
        pods: one for each replica, also if it is missing.
        may_pause: a group of two may lose its majority for the update.
    """
    # Unready pods go first, because the update may be their repair.
    outdated = [pod for pod in reversed(pods) if pod.is_outdated]
    outdated.sort(key=lambda pod: (pod.is_running, pod.is_ready))
    if not outdated:
        unready = ", ".join(pod.name for pod in pods if not pod.is_ready)
        return f"waiting for {unready}" if unready else _DONE
    pod = outdated[0]
    if not pod.is_running:
        return pod
    away = [other.name for other in pods if other != pod and not other.is_available]
    # A running pod may be part of the majority although its probe fails.
    keeps_majority = 2 * (len(pods) - 1 - len(away)) > len(pods)
    if away and (pod.is_ready or not keeps_majority):
        return f"{pod.name} is next; waiting for {', '.join(away)}"
    if len(pods) == 2 and not may_pause:
        return f"a group of two pauses while a node restarts. To accept that, delete {pod.name}"
    return pod


def _state(pod: dict[str, Any], statefulset: dict[str, Any]) -> Pod:
    metadata, status = pod["metadata"], pod["status"]
    if "deletionTimestamp" in metadata:
        return Pod(metadata["name"])
    ready_since = [
        datetime.fromisoformat(condition["lastTransitionTime"]).timestamp()
        for condition in status.get("conditions", [])
        if (condition["type"], condition["status"]) == ("Ready", "True")
    ]
    settled = time.time() - statefulset["spec"].get("minReadySeconds", 0)
    containers = (c for c in status.get("containerStatuses", []) if c["name"] == "broker")
    return Pod(
        metadata["name"],
        metadata["labels"]["controller-revision-hash"] != statefulset["status"]["updateRevision"],
        is_running=bool(ready_since) or any("running" in c["state"] for c in containers),
        is_ready=bool(ready_since),
        is_available=any(since <= settled for since in ready_since),
    )


def _call(method: str, api: str, path: str, body: object = None) -> Any:
    """Return the API server's response, None for a missing object; else raise an error."""
    token, namespace = ((_ACCOUNT / name).read_text().strip() for name in ("token", "namespace"))
    tls = ssl.create_default_context(cafile=_ACCOUNT / "ca.crt")
    # Python rejects a CA without keyUsage, such as that of MicroK8s; kubectl accepts it.
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with closing(HTTPSConnection(host, port, timeout=_TIMEOUT_S, context=tls)) as server:
        text = None if body is None else json.dumps(body)
        server.request(method, f"/{api}/namespaces/{namespace}/{path}", text, headers)
        response = server.getresponse()
        content = response.read().decode()
    if response.status == HTTPStatus.NOT_FOUND:
        return None
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise HTTPException(f"{method} {path}: HTTP {response.status}, {content[:500].strip()}")
    return json.loads(content)


def _is_current(statefulset: dict[str, Any]) -> bool:
    """Whether its status is that of this release. Helm changes the updater first."""
    metadata = statefulset["metadata"]
    checksum = metadata.get("annotations", {}).get("ledgermq/checksum")
    is_observed = statefulset["status"].get("observedGeneration") == metadata["generation"]
    return is_observed and checksum == os.environ["CHECKSUM"]


def _step(name: str) -> str:
    """Replace at most one pod; return a line for the log."""
    statefulset = _call("GET", "apis/apps/v1", f"statefulsets/{name}")
    if not (statefulset and _is_current(statefulset)):
        return f"waiting for the StatefulSet {name} of this release"
    names = (f"{name}-{ordinal}" for ordinal in range(statefulset["spec"]["replicas"]))
    found = {each: _call("GET", "api/v1", f"pods/{each}") for each in names}
    pods = [_state(pod, statefulset) if pod else Pod(each) for each, pod in found.items()]
    budget = os.environ["DISRUPTION_BUDGET"]
    pod = plan(pods, may_pause=not budget)
    if isinstance(pod, str):
        return pod
    own = found[pod.name]["metadata"]
    options = {"preconditions": {key: own[key] for key in ("uid", "resourceVersion")}}
    # A budget of 0 rejects every eviction, and an exhausted one also that of an unready pod,
    # which drains count as stopped already.
    if pod.is_ready and budget not in {"", "0"}:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        _call("POST", "api/v1", f"pods/{pod.name}/eviction", eviction | {"deleteOptions": options})
    else:
        _call("DELETE", "api/v1", f"pods/{pod.name}", options)
    return f"replacing {pod.name}"


def main() -> None:
    """Follow the StatefulSet until SIGTERM."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    last = ""
    while True:
        try:
            line = _step(os.environ["STATEFULSET"])
        except (OSError, HTTPException) as e:
            line = f"retrying; the API server is unreachable or refuses: {e}"
        if line == _DONE:
            _UPDATED.touch()
        else:
            _UPDATED.unlink(missing_ok=True)
        if line != last:
            print(line, flush=True)
        last = line
        time.sleep(_PAUSE_S)


if __name__ == "__main__":
    main()
