"""The names of the archive's objects; see docs/reference/archive-format.md. No I/O.

A name determines the content of its object, so two writers never overwrite each other's data.
Numbers have a fixed width: a listing is in the order of the log.
"""

import re
from enum import StrEnum
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

MANIFEST: Final = "manifest.json"


class Kind(StrEnum):
    """The folders of a generation."""

    DIRECTORY = "dir"
    DATA = "data"
    TAIL = "tail"
    SNAPSHOT = "snapshot"


_NAME = re.compile(
    rf"(.+)/({'|'.join(Kind)})/([0-9]{{20}})-([0-9]{{20}})-([0-9a-f]{{8}})-([0-9]+)-([0-9a-f]{{8}})"
)


class Name(NamedTuple):
    """The parts of an object's name; `str` joins them.

    Attributes:
        generation: the prefix.
        kind: the folder.
        first_index: first entry in the object. Of a snapshot: its `log_begin`.
        last_index: last entry in it, or last entry applied to it.
        chain: chain value of that entry. It tells the logs of two groups apart.
        detail: of a data object its class in hours; else the last store time, ms since 1970.
        crc: checksum of the content.
    """

    generation: str
    kind: Kind
    first_index: int
    last_index: int
    chain: int
    detail: int
    crc: int

    def __str__(self) -> str:
        start = before_index(self.generation, self.kind, self.first_index)
        return f"{start}-{self.last_index:020d}-{self.chain:08x}-{self.detail}-{self.crc:08x}"


def parse_name(name: str) -> Name | None:
    """Split an object's name; None: a manifest, or no object of an archive."""
    if (match := _NAME.fullmatch(name)) is None:
        return None
    generation, kind, first, last, chain, detail, crc = match.groups()
    numbers = int(first), int(last), int(chain, 16), int(detail), int(crc, 16)
    return Name(generation, Kind(kind), *numbers)


def group_prefix(cluster: str, broker: str) -> str:
    """Return the prefix of all generations of a broker group, without a final slash."""
    return f"{escape(cluster)}/{escape(broker)}"


def unescape(folder_name: str) -> str:
    """Return the name of the cluster or broker group that has this folder."""
    return unquote(folder_name.replace("=", "%"))


def escape(name: str) -> str:
    """Return the folder of a cluster or broker group."""
    # Not "%": object store clients escape it again. Not ".": a folder must not be named "..".
    return quote(name, safe="").replace(".", "%2E").replace("~", "%7E").replace("%", "=")


def generation_name(cluster: str, broker: str, now_ms: int, nonce: int) -> str:
    """Return a new generation; `nonce` is 64 random bits."""
    return f"{group_prefix(cluster, broker)}/{now_ms:013d}-{nonce:016x}"


def manifest_name(generation: str) -> str:
    """Return the name of a generation's manifest."""
    return f"{generation}/{MANIFEST}"


def folder(generation: str, kind: Kind) -> str:
    """Return the prefix of a generation's objects of one kind, with a final slash."""
    return f"{generation}/{kind}/"


def before_index(generation: str, kind: Kind, first_index: int) -> str:
    """Return the text after which a listing has the objects from `first_index` on."""
    return f"{folder(generation, kind)}{first_index:020d}"
