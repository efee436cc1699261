"""`mqaddress service`: makes this pod the only endpoint of a Service, or removes it.

Each is one JSON patch (RFC 6902) of the EndpointSlice, so the account needs only the verb `patch`.
"""

import json
import os
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from urllib.parse import quote

from . import AddressError

# The broker ends its command after 5 s.
_TIMEOUT_S = 3.0
_MAX_RESPONSE_BYTES = 1 << 16
_ADVICE: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: "Check the pod's ServiceAccount",
    HTTPStatus.FORBIDDEN: "Give the pod's ServiceAccount the Role of the Helm chart",
    HTTPStatus.NOT_FOUND: "Create the EndpointSlice as the Helm chart does",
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
    status, body = _send(name, Path(account_dir), json.dumps(patch))
    is_elsewhere = not is_up and status == HTTPStatus.UNPROCESSABLE_ENTITY
    if status != HTTPStatus.OK and not is_elsewhere:
        advice = _ADVICE.get(status, "Check the API server")
        raise AddressError(
            f"cannot change the EndpointSlice {name}: HTTP {status}, {_message(body)}. {advice}"
        )


def _variable(name: str, advice: str) -> str:
    if not os.environ.get(name):
        raise AddressError(f"the environment variable {name} is not set. {advice}")
    return os.environ[name]


def _send(name: str, account: Path, patch: str) -> tuple[int, bytes]:
    """Return the status and the body of the API server's response."""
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
    path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{quote(name, safe='')}"
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json-patch+json"}
    try:
        with closing(HTTPSConnection(host, int(port), timeout=_TIMEOUT_S, context=tls)) as server:
            server.request("PATCH", f"{path}?fieldManager=mqaddress", patch, headers)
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
    except (ValueError, LookupError, TypeError):
        return repr(body[:100])
