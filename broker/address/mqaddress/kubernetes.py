"""`mqaddress service`: makes this pod the only endpoint of a Service, or removes it.

Each is one JSON patch (RFC 6902) of the EndpointSlice. `up` creates a missing one from its Service,
because Argo CD does not apply EndpointSlices.
"""

import json
import os
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

from . import AddressError

# The broker ends its command after 5 s.
_TIMEOUT_S = 3.0
_MAX_RESPONSE_BYTES = 1 << 16
_SERVICES = "/api/v1/namespaces/{}/services"
_SLICES = "/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices"
_JSON_PATCH = "application/json-patch+json"
# Unlike a POST it names the object, so a Role can limit it to that name.
_APPLY = "application/apply-patch+yaml"
_ADVICE: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: "Check the pod's ServiceAccount",
    HTTPStatus.FORBIDDEN: "Give the pod's ServiceAccount the Role of the Helm chart",
    HTTPStatus.NOT_FOUND: "Create the Service as the Helm chart does",
    HTTPStatus.UNPROCESSABLE_ENTITY: "Check that POD_IP fits the slice's addressType",
}


def move_service(name: str, account_dir: str, *, is_up: bool) -> None:
    """Point the EndpointSlice `name` at this pod, or empty it if it still points there.

    Raises:
        AddressError: this is no pod, or the API server is unreachable or rejects the change.
    """
    pod_ip = _variable("POD_IP", "Set it from the pod's field status.podIP")
    patch: list[dict[str, object]]
    if is_up:
        endpoint = {"addresses": [pod_ip], "conditions": {"ready": True}}
        patch = [{"op": "add", "path": "/endpoints", "value": [endpoint]}]
    else:
        # The test is atomic with the change, so a late `down` cannot remove the next leader.
        patch = [
            {"op": "test", "path": "/endpoints/0/addresses/0", "value": pod_ip},
            {"op": "add", "path": "/endpoints", "value": []},
        ]
    account, in_url = Path(account_dir), quote(name, safe="")
    path = f"{_SLICES}/{in_url}?fieldManager=mqaddress"
    status, body = _send(account, path, patch)
    if is_up and status == HTTPStatus.NOT_FOUND:
        status, body = _send(account, f"{_SERVICES}/{in_url}")
        if status == HTTPStatus.OK:
            status, body = _send(account, path, _empty_slice(json.loads(body), pod_ip), _APPLY)
        if status in {HTTPStatus.OK, HTTPStatus.CREATED}:
            status, body = _send(account, path, patch)
    is_elsewhere = not is_up and status in {HTTPStatus.NOT_FOUND, HTTPStatus.UNPROCESSABLE_ENTITY}
    if status != HTTPStatus.OK and not is_elsewhere:
        advice = _ADVICE.get(status, "Check the API server")
        raise AddressError(
            f"cannot change the EndpointSlice {name}: HTTP {status}, {_message(body)}. {advice}"
        )


def _empty_slice(service: dict[str, Any], pod_ip: str) -> dict[str, object]:
    """Return the EndpointSlice of a Service; Kubernetes deletes it together with the Service."""
    name, uid = service["metadata"]["name"], service["metadata"]["uid"]
    labels = {
        "kubernetes.io/service-name": name,
        "endpointslice.kubernetes.io/managed-by": "mqaddress",
    }
    owner = {"apiVersion": "v1", "kind": "Service", "name": name, "uid": uid}
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": name, "labels": labels, "ownerReferences": [owner]},
        "addressType": "IPv6" if ":" in pod_ip else "IPv4",
        "ports": [{"name": p.get("name", ""), "port": p["port"]} for p in service["spec"]["ports"]],
    }


def _variable(name: str, advice: str) -> str:
    if not os.environ.get(name):
        raise AddressError(f"the environment variable {name} is not set. {advice}")
    return os.environ[name]


def _send(
    account: Path, path: str, patch: object = None, kind: str = _JSON_PATCH
) -> tuple[int, bytes]:
    """Get or patch an object; return the status and the body. `{}` in `path` is the namespace."""
    host, port = (
        _variable(f"KUBERNETES_SERVICE_{part}", "Run this command in a pod")
        for part in ("HOST", "PORT")
    )
    try:
        token, namespace = ((account / n).read_text().strip() for n in ("token", "namespace"))
        tls = ssl.create_default_context(cafile=account / "ca.crt")
    except OSError as e:
        raise AddressError(
            f"cannot read token, namespace and ca.crt in {account}: {e.strerror}. Set"
            " automountServiceAccountToken: true for the pod"
        ) from e
    # Python rejects a CA without keyUsage, such as that of MicroK8s; kubectl accepts it.
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    headers = {"Authorization": f"Bearer {token}", "Content-Type": kind}
    method, body = ("GET", None) if patch is None else ("PATCH", json.dumps(patch))
    try:
        with closing(HTTPSConnection(host, int(port), timeout=_TIMEOUT_S, context=tls)) as server:
            server.request(method, path.format(namespace), body, headers)
            response = server.getresponse()
            return response.status, response.read(_MAX_RESPONSE_BYTES)
    except (OSError, HTTPException) as e:
        raise AddressError(
            f"cannot reach the API server at {host}:{port}: {e}. Check that it runs, and that no"
            " NetworkPolicy blocks this pod"
        ) from e


def _message(body: bytes) -> str:
    """Return the text of a Status object, or the start of any other body."""
    try:
        return str(json.loads(body)["message"])
    except ValueError, LookupError, TypeError:
        return repr(body[:100])
