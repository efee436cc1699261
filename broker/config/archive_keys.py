"""Keys for the archive of a group: its place, its credentials, its times."""

# ruff: noqa: RUF009 (a call of key() makes a field)

import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from ledgermq.base.config import values as v
from ledgermq.base.config.keys import Apply, key
from ledgermq.base.config.paths import path_of

TIERED_STORE_CLASS = "org.apache.rocketmq.tieredstore.TieredMessageStore"
ACCESS_KEY_VARIABLE = "LEDGERMQ_OBJECT_STORE_ACCESS_KEY"
SECRET_KEY_VARIABLE = "LEDGERMQ_OBJECT_STORE_SECRET_KEY"

_BUCKET = re.compile(r"\w[\w.-]*(/\w[\w.-]*)*", re.ASCII)


def _refuse_keys(text: str) -> None:
    """Other tools take keys in a URL. Unlike the other errors, this one does not quote the text."""
    if "@" in text:
        raise ValueError("contains a user. Put the keys into objectStoreKeyFile")


def endpoint(text: str) -> str:
    """The URL of an S3 server; https unless it names a scheme."""
    _refuse_keys(text)
    url = text.rstrip("/") if "://" in text else f"https://{text.rstrip('/')}"
    try:
        parts = urlsplit(url)
        is_server = parts.port != 0 and re.fullmatch(r"[\w.:-]+", parts.hostname or "", re.ASCII)
    except ValueError:
        is_server = False
    if not is_server or url not in {f"http://{parts.netloc}", f"https://{parts.netloc}"}:
        raise ValueError(f"is {text!r}. Write it like https://s3.example.com:9000, without a path")
    return url


def bucket(text: str) -> str:
    """The name of a bucket, and optionally a folder in it."""
    _refuse_keys(text)
    if not _BUCKET.fullmatch(name := text.removeprefix("s3://").rstrip("/")):
        raise ValueError(f"is {text!r}. Write it like my-bucket, or my-bucket/folder")
    return name


def region(text: str) -> str:
    """The name of a region."""
    if not re.fullmatch(r"[\w-]+", text, re.ASCII):
        raise ValueError(f"is {text!r}. Write it like eu-central-1")
    return text


def generation(text: str) -> str:
    """The whole name of a generation of the archive."""
    if not re.fullmatch(r"[\w=-]+/[\w=-]+/[0-9]{13}-[0-9a-f]{16}", text, re.ASCII):
        raise ValueError(f"is {text!r}. Write it as the leader's log does: cluster/broker/id")
    return text


@dataclass(frozen=True, kw_only=True)
class ArchiveKeys:
    """A part of `BrokerConfig`."""

    tiered_store_file_path: Path | None = key(
        "tieredStoreFilePath", path_of, None,
        "Folder of a group's archive; all nodes mount the same one", apply=Apply.SHARED_FOLDER,
    )  # fmt: skip
    object_store_bucket: str = key(
        "objectStoreBucket", bucket, "",
        "S3 bucket of a group's archive, as `name` or `name/folder`",
    )  # fmt: skip
    object_store_endpoint: str = key(
        "objectStoreEndpoint", endpoint, "", "URL of the S3 server",
        default="AWS, in objectStoreRegion",
    )  # fmt: skip
    object_store_access_key: v.Secret | None = key(
        "objectStoreAccessKey", v.Secret, None, "Access key of the bucket",
        default=f"`${ACCESS_KEY_VARIABLE}`", apply=Apply.SECRET,
    )  # fmt: skip
    object_store_secret_key: v.Secret | None = key(
        "objectStoreSecretKey", v.Secret, None, "Secret key of the bucket",
        default=f"`${SECRET_KEY_VARIABLE}`", apply=Apply.SECRET,
    )  # fmt: skip
    object_store_key_file: Path | None = key(
        "objectStoreKeyFile", path_of, None,
        "File with the keys of the bucket, in two lines: `accessKey: …` and `secretKey: …`",
        ours=True, apply=Apply.COPIED_FILE,
    )  # fmt: skip
    object_store_use_cloud_role: bool = key(
        "objectStoreUseCloudRole", v.boolean, False,
        "Without keys, get credentials from the cloud: the role of the pod, the container or the"
        " machine. Only then is the metadata service contacted", ours=True,
    )  # fmt: skip
    object_store_region: str = key(
        "objectStoreRegion", region, "us-east-1", "Region of the bucket", ours=True,
    )  # fmt: skip
    object_store_virtual_hosted: bool = key(
        "objectStoreVirtualHosted", v.boolean, False,
        "Address the bucket as `bucket.host`, not as `host/bucket`; Alibaba's OSS needs it",
        ours=True,
    )  # fmt: skip
    object_store_sign_payload: bool = key(
        "objectStoreSignPayload", v.boolean, False,
        "Sign the content of uploads and send its SHA-256 checksum, which AWS requires in a bucket"
        " with Object Lock. This costs CPU time", ours=True,
    )  # fmt: skip
    object_store_send_checksum: bool = key(
        "objectStoreSendChecksum", v.boolean, True,
        "With objectStoreSignPayload, send the header `x-amz-checksum-sha256`. Turn it off for a"
        " server that rejects it", ours=True,
    )  # fmt: skip
    object_store_timeout_ms: int = key(
        "objectStoreTimeoutMs", v.integer(100), 60_000,
        "A request to the bucket or the folder fails after this time; it moves up to 32 MiB",
        unit="ms", ours=True,
    )  # fmt: skip
    tiered_store_file_reserved_hours: int = key(
        "tieredStoreFileReservedTime", v.integer(1, 24 * 365 * 100), 72,
        "How long the archive keeps the messages of a topic without `reserve.time`",
        unit="hours", live=True,
    )  # fmt: skip
    tiered_store_group_commit_timeout_ms: int = key(
        "tieredStoreGroupCommitTimeout", v.integer(10), 30_000,
        "The leader uploads a committed message after at most this time", unit="ms", live=True,
    )  # fmt: skip
    tiered_store_abandon_generation: str = key(
        "tieredStoreAbandonGeneration", generation, "",
        "After the archive was lost: the generation that the error names. The group gives up its"
        " archived messages and starts an empty archive", live=True, ours=True,
    )  # fmt: skip
    tiered_storage_level: str = key(
        "tieredStorageLevel", v.choice("DISABLE", "NOT_IN_DISK", "NOT_IN_MEM", "FORCE"),
        "NOT_IN_DISK",
        "DISABLE turns the archive off. With any other value, it serves the messages that the local"
        " disk no longer has",
    )  # fmt: skip
    message_store_plug_in: str = key(
        "messageStorePlugIn", v.text, "",
        f"Not needed. `{TIERED_STORE_CLASS}` is accepted; no class is loaded",
    )  # fmt: skip

    @property
    def has_archive(self) -> bool:
        """True if a bucket or a folder is set, and not turned off."""
        has_place = bool(self.tiered_store_file_path or self.object_store_bucket)
        return has_place and self.tiered_storage_level != "DISABLE"

    @property
    def archive_field(self) -> str:
        """The field that messages about the archive point to."""
        return "object_store_bucket" if self.object_store_bucket else "tiered_store_file_path"

    @property
    def object_store_url(self) -> str:
        """The URL of the S3 server."""
        region = self.object_store_region
        domain = "amazonaws.com.cn" if region.startswith("cn-") else "amazonaws.com"
        return self.object_store_endpoint or f"https://s3.{region}.{domain}"
