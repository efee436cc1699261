"""S3 servers for tests, on the loopback address and with dummy keys.

`Minio` is a real one: `micromamba create -p DIR -c conda-forge minio-server`, then DIR/bin in PATH.
`ScriptedS3` gives the responses that a test chooses.
"""

import shutil
import subprocess
import threading
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from ssl import SSLContext
from typing import Any, Self

from tests.support import wait_until
from tests.support.ports import reserve_port

BUCKET, ACCESS_KEY, SECRET_KEY = "archive", "dummy-access-key", "dummy-secret-key"


def bucket_settings(url: str) -> dict[str, str]:
    """Return the keys of a broker.conf for the bucket at a server."""
    return {
        "objectStoreEndpoint": url,
        "objectStoreBucket": BUCKET,
        "objectStoreAccessKey": ACCESS_KEY,
        "objectStoreSecretKey": SECRET_KEY,
    }


class Minio:
    """MinIO with one empty bucket; it runs inside `with`."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._port = folder, reserve_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self.settings = bucket_settings(self.url)
        (folder / "data" / BUCKET).mkdir(parents=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start the server, without its web console and its search for updates."""
        program = shutil.which("minio")
        assert program, "minio is not in PATH; see tests/support/s3.py"
        env = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        env |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": str(self._folder)}
        env |= {"PATH": "/usr/bin:/bin"}
        command = [program, "server", "--address", f"127.0.0.1:{self._port}"]
        command += ["--certs-dir", "certs", "data"]
        with (self._folder / "minio.log").open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=self._folder, env=env, stdout=log, stderr=log
            )
        try:
            wait_until(self._is_ready, what="MinIO")
        except BaseException:
            self.kill()
            raise

    def _is_ready(self) -> bool:
        connection = HTTPConnection("127.0.0.1", self._port, timeout=5)
        try:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def kill(self) -> None:
        """End the server; its objects stay."""
        self._process.kill()
        self._process.wait()


def s3_error(status: int, code: str) -> tuple[int, str]:
    """Return an error of S3. It quotes the access key, as some of Amazon's do."""
    return (
        status,
        f"<Error><Code>{code}</Code><AWSAccessKeyId>{ACCESS_KEY}</AWSAccessKeyId></Error>",
    )


class ScriptedS3:
    """A server whose `respond` maps "put", "get", "list" or "delete" to a status and a body.

    If it returns None, the operation succeeds.

    Attributes:
        headers: those of the last request.
    """

    def __init__(self, tls: SSLContext | None = None) -> None:
        self.respond: Callable[[str], tuple[int, str] | None] = lambda _: None
        self.headers: dict[str, str] = {}
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _handler_of(self))
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}"
        self.settings = bucket_settings(self.url)

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.005,)).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


def _handler_of(server: ScriptedS3) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def serve(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            server.headers = {name.lower(): value for name, value in self.headers.items()}
            operation = "list" if "list-type" in self.path else self.command.lower()
            status, body = server.respond(operation) or (200, "<ListBucketResult/>")
            with suppress(ConnectionError):  # the client has given up
                self.send_response(status)
                self.send_header("ETag", '"1"')
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body.encode())

        do_GET = do_PUT = do_DELETE = serve

        def log_message(self, *_: Any) -> None:
            pass

    return Handler
