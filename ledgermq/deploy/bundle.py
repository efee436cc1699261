"""A bundle: a tar file with the files of one machine's /etc/ledgermq.

Its server.pem is empty if the machine is to keep its certificate. A machine that is only in further
broker groups has the file of one of them as broker.conf, and its other two files are empty.
"""

import io
import json
import ssl
import tarfile
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from ledgermq.base.config.properties import decode, parse_all
from ledgermq.base.errors import why_unreadable
from ledgermq.base.file_sizes import FILE_KEYS
from ledgermq.base.net.addresses import is_ip, split_address, without_brackets
from ledgermq.base.net.tls.certificates import certificates_in
from ledgermq.tooling.errors import BadInputError, CommandError

from .confs import ADDRESS_COMMAND, BROKER_CONF, CA_FILE, NAMESRV_CONF, PROXY_CONF, SERVER_FILE
from .record import RECORD_FILE

CONFS: Final = (NAMESRV_CONF, BROKER_CONF, PROXY_CONF)
_FILES: Final = (CA_FILE, SERVER_FILE, *CONFS)
_MAX_BYTES: Final = 1 << 20
_MAX_MEMBERS: Final = 1000

# The contents of files, by their names.
Files = Mapping[str, bytes]


def pack(files: Mapping[str, bytes]) -> bytes:
    """Return the bundle of these files."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name in _FILES:
            member = tarfile.TarInfo(name)
            member.size, member.mode, member.mtime = len(files[name]), 0o600, int(time.time())
            archive.addfile(member, io.BytesIO(files[name]))
    return packed.getvalue()


def values_in(conf: bytes) -> dict[str, str]:
    """Return the keys of a configuration file; its server reports the wrong lines."""
    found, _ = parse_all(decode(conf), "")
    return {each.key: each.value.strip() for each in found}


@dataclass(frozen=True, slots=True, repr=False)
class BrokerConf:
    """What `join` needs to know of a broker's configuration."""

    values: Mapping[str, str]

    @property
    def node(self) -> str:
        """The broker's id."""
        return self.values.get("dLegerSelfId", "")

    @property
    def hosts(self) -> dict[str, str]:
        """The hosts of all members, by their ids."""
        peers = (peer.partition("-") for peer in self.values.get("dLegerPeers", "").split(";"))
        return {node: place[0] for node, _, rest in peers if (place := split_address(rest))}

    @property
    def certified_hosts(self) -> list[str]:
        """The hosts at which routes let clients dial this broker."""
        group_host, _ = split_address(self.values.get("groupAddress", "")) or ("", 0)
        return [without_brackets(h) for h in (self.values.get("brokerIP1"), group_host) if h]

    @property
    def file_sizes(self) -> dict[str, str]:
        """The keys for the sizes of its files."""
        return {key: self.values[key] for key in FILE_KEYS if key in self.values}

    @property
    def inner_password(self) -> str:
        """The secret of the servers' own requests; "" for none."""
        return self._field("innerClientAuthenticationCredentials", "secretKey")

    @property
    def operator_password(self) -> str:
        """The first password of the initial user; "" for none."""
        return self._field("initAuthenticationUser", "password")

    def _field(self, key: str, name: str) -> str:
        with suppress(LookupError, TypeError, ValueError):
            return str(json.loads(self.values[key])[name])
        return ""

    @property
    def floating_ip(self) -> str:
        """The address that the broker moves; "" for none."""
        command, _, address = self.values.get("groupAddressCommand", "").rpartition(" ")
        return (
            address if command == ADDRESS_COMMAND and is_ip(address) and "%" not in address else ""
        )


def unpack(path: Path) -> dict[str, bytes]:
    """Return the files of a bundle by their names. Nothing else in it is read.

    Raises:
        BadInputError: it cannot be read, or is not a complete bundle.
        CommandError: there is no room for a temporary file.
    """
    try:
        with path.open("rb") as file:
            packed = file.read(_MAX_BYTES)
    except OSError as e:
        raise BadInputError(f"Cannot read {path}: {why_unreadable(e, 'Correct the path')}") from e
    try:
        with tarfile.open(fileobj=io.BytesIO(packed), mode="r:") as archive:
            members = list(islice(archive, _MAX_MEMBERS))  # a negative size leads in a circle
            files = {name: _member(archive, members, name) for name in _FILES}
            with suppress(ValueError):  # only a tar file of a machine's folder has it
                files[RECORD_FILE] = _member(archive, members, RECORD_FILE)
        _check(files)
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as e:
        problem = e if isinstance(e, ValueError) else "it is no complete tar file"
        raise BadInputError(
            f"{path} is not a bundle: {problem}. Copy a file such as n0.bundle from the folder of"
            " `ledgermq init`."
        ) from e
    except OSError as e:
        raise CommandError(
            f"Cannot write a temporary file to check {path}: {e.strerror}. If the disk is full,"
            " free some room, or set TMPDIR to another folder."
        ) from e
    return files


def _member(archive: tarfile.TarFile, members: Sequence[tarfile.TarInfo], name: str) -> bytes:
    member = next((each for each in members if each.name.removeprefix("./") == name), None)
    is_plain = member and member.isfile() and 0 <= member.size <= _MAX_BYTES
    if not (member and is_plain and (file := archive.extractfile(member))):
        raise ValueError(f"it has no file {name}")
    return file.read()


def _check(files: Mapping[str, bytes]) -> None:
    """A damaged certificate must not replace a good one."""
    broker = BrokerConf(values_in(files[BROKER_CONF]))
    if broker.node not in broker.hosts:
        raise ValueError(f"its {BROKER_CONF} has no dLegerSelfId that is among its dLegerPeers")
    try:
        authorities = b"".join(certificates_in(files[CA_FILE]))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=authorities)
        if files[SERVER_FILE]:
            with server_context(files[SERVER_FILE]):
                pass
    except (ssl.SSLError, ValueError) as e:
        raise ValueError(f"its {SERVER_FILE} or {CA_FILE} is damaged") from e


@contextmanager
def server_context(pair: bytes) -> Iterator[tuple[ssl.SSLContext, Path]]:
    """Yield a context with a certificate and its key, and a temporary file that has them."""
    with tempfile.NamedTemporaryFile() as file:
        file.write(pair)
        file.flush()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(file.name, password="")
        yield context, Path(file.name)
