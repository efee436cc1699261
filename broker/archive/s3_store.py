"""An S3 bucket as an `ObjectStore`, through obstore (the extra `s3`)."""

import asyncio
import atexit
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, override

import obstore.store

from ledgermq.base.errors import CallerError
from ledgermq.broker.config.archive_keys import ArchiveKeys
from ledgermq.remoting.acl.credentials import Credentials

from .s3_errors import explain, is_beyond_end
from .store import PAGE, DeniedError, Listed, MissingError, ObjectStore, UnavailableError

if TYPE_CHECKING:
    from obstore.store import S3Config, S3Credential

# Few and quick: the callers retry, and report the cause meanwhile.
_RETRIES = 2
_EXIT_WAIT_S = 2.0


class S3Store(ObjectStore):
    """The objects of a bucket, or of a folder in it."""

    def __init__(self, config: ArchiveKeys, read_keys: Callable[[], Credentials | None]) -> None:
        """Make a client without contacting the server.

        Args:
            config: names the bucket.
            read_keys: returns the keys; None lets obstore ask the cloud for credentials. It is
                called again after a rejection, so that a new key file needs no restart.

        Raises:
            CallerError: from `read_keys`, or obstore rejects its environment variables.
        """
        self.place = f"s3://{config.object_store_bucket}"
        self._config, self._read_keys = config, read_keys
        self._keys = read_keys()
        self._client = _client(config, self._keys)

    @override
    async def prepare(self) -> None:
        pass

    @override
    async def put(self, name: str, data: bytes | memoryview) -> None:
        async with self._call("s3:PutObject", name):
            # One request: an interrupted multipart upload would leave invisible parts.
            await self._client.put_async(name, data, use_multipart=False)

    @override
    async def get(self, name: str) -> bytes:
        async with self._call("s3:GetObject", name):
            return bytes(await (await self._client.get_async(name)).bytes_async())

    @override
    async def get_range(self, name: str, start: int, end: int) -> bytes:
        async with self._call("s3:GetObject", name):
            try:
                # S3 has no empty range.
                data = await self._client.get_range_async(
                    name, start=start, end=max(end, start + 1)
                )
            except Exception as e:
                if is_beyond_end(str(e)):
                    return b""
                raise
            return bytes(data) if end > start else b""

    @override
    async def list(self, prefix: str, after: str = "", limit: int = PAGE) -> list[Listed]:
        found: list[Listed] = []
        async with self._call("s3:ListBucket", prefix):
            pages = self._client.list(prefix, offset=after or None, chunk_size=min(limit, PAGE))
            async for page in pages:
                found += [
                    Listed(item["path"], item["size"])
                    for item in page
                    # obstore drops a final "/": that of `after`, and that of the empty objects
                    # with which consoles and copy tools mark folders.
                    if item["path"] > after and item["size"]
                ]
                if len(found) >= limit:
                    break
        if found != sorted(found):  # a sweep would delete the wrong snapshots
            cause = "the server does not list objects in the order of their names. Use another one"
            raise DeniedError(self.place, prefix, cause)
        return found[:limit]

    @override
    async def delete(self, name: str) -> None:
        with suppress(MissingError):
            async with self._call("s3:DeleteObject", name):
                await self._client.delete_async(name)

    @asynccontextmanager
    async def _call(self, right: str, name: str) -> AsyncIterator[None]:
        """Limit the time of a call, and translate its error; `right` is its name in a policy."""
        timeout_s = self._config.object_store_timeout_ms / 1000
        try:
            async with asyncio.timeout(timeout_s):
                yield
        except TimeoutError:
            cause = f"no response from {self._config.object_store_url} within {timeout_s:g} s"
            raise UnavailableError(self.place, name, cause) from None
        except Exception as e:  # noqa: BLE001 - obstore's errors have no common class
            kind, cause = explain(str(e), right, self._config.object_store_url)
            if kind is DeniedError:
                self._renew_keys()
            # Not chained: the server's response can quote the access key.
            raise kind(self.place, name, cause) from None

    def _renew_keys(self) -> None:
        with suppress(CallerError):  # the file is being replaced: the next rejection reads it again
            if (keys := self._read_keys()) != self._keys:
                self._keys, self._client = keys, _client(self._config, keys)


def _client(config: ArchiveKeys, keys: Credentials | None) -> obstore.store.S3Store:
    bucket, _, folder = config.object_store_bucket.partition("/")
    url = config.object_store_url
    if config.object_store_virtual_hosted:
        url = url.replace("://", f"://{bucket}.")
    # obstore takes every setting that is absent here from a variable AWS_*.
    settings: S3Config = {
        "endpoint": url,
        "aws_endpoint_url_s3": url,
        "region": config.object_store_region,
        "virtual_hosted_style_request": config.object_store_virtual_hosted,
        "skip_signature": False,
        "unsigned_payload": not config.object_store_sign_payload,
        "disable_bulk_delete": True,  # not all servers have it
    }
    if config.object_store_sign_payload and config.object_store_send_checksum:
        settings["checksum_algorithm"] = "SHA256"  # AWS requires a checksum with Object Lock
    # Above the limit in `_call`, which reports it.
    timeout = timedelta(milliseconds=2 * config.object_store_timeout_ms)
    try:
        return obstore.store.S3Store(
            bucket,
            prefix=folder or None,
            config=settings,
            client_options={"allow_http": url.startswith("http:"), "timeout": timeout},
            retry_config={"max_retries": _RETRIES},
            credential_provider=_provider(keys) if keys else None,
        )
    except Exception:  # noqa: BLE001 - as above; the text may quote a secret
        raise CallerError(
            f"no client for the bucket {bucket} can be made. Check the environment variables that"
            " begin with AWS_, and those that name a proxy or certificates"
        ) from None


@atexit.register
def _wait_for_obstore_threads() -> None:
    """Let obstore's threads return from Python code, or the interpreter's exit aborts the process.

    The thread that has passed the last result to the event loop may still wait for the GIL.
    """
    end_s = time.monotonic() + _EXIT_WAIT_S
    while time.monotonic() < end_s:
        time.sleep(0.005)
        in_python = sys._current_frames().keys()
        if in_python <= {thread.ident for thread in threading.enumerate()}:
            return


def _provider(keys: Credentials) -> Callable[[], S3Credential]:
    """Unlike keys in the settings, a provider is not combined with $AWS_SESSION_TOKEN."""
    return lambda: {
        "access_key_id": keys.access_key,
        "secret_access_key": keys.secret_key,
        "token": None,
        "expires_at": None,
    }
