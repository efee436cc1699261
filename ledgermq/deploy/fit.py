"""Whether a bundle fits this machine, and which certificates it gives it. Nothing is written."""

import ssl
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from ledgermq.base.net.own_machine import ips_of, is_own_ip
from ledgermq.base.net.tls.certificates import certificates_in, read_certificate
from ledgermq.process.printable import printable
from ledgermq.tooling.errors import BadInputError, CommandError

from .bundle import CONFS, BrokerConf, Files, server_context, values_in
from .confs import BROKER_CONF, CA_FILE, SERVER_FILE


def check_machine(bundle: Path, broker: BrokerConf) -> None:
    """Refuse another member's bundle. Behind NAT, no address of a bundle is the machine's own."""
    own = [node for node, host in broker.hosts.items() if any(map(is_own_ip, ips_of(host)))]
    if own and broker.node not in own:
        raise BadInputError(
            printable(
                f"{bundle} is for {broker.hosts[broker.node]}, and this machine is"
                f" {broker.hosts[own[0]]}. Use {own[0]}.bundle here."
            )
        )


def check_cluster(bundle: Path, files: Files, present: Files, *, needs_ca: bool = False) -> None:
    """Refuse the bundle of another cluster or node than those of the `present` files.

    Args:
        needs_ca: the same password is not enough for a machine that has only other CAs.
    """
    if not present.keys() & CONFS:
        return
    wanted, own = _broker(files), _broker(present)
    shares_password = own.inner_password and own.inner_password == wanted.inner_password
    if not (
        shares_ca(files, present) or (shares_password and not (needs_ca and _authorities(present)))
    ):
        raise CommandError(
            f"This machine belongs to a cluster with another CA, so nothing of {bundle} was"
            " installed. Use a bundle of that cluster. If its folder is lost, `ledgermq init"
            " --recover` writes it again; see docs/deploy.md."
        )
    if own.node and own.node != wanted.node:
        raise CommandError(
            printable(
                f"This machine is the node {own.node}, not {wanted.node}, so nothing of {bundle}"
                f" was installed. Use {own.node}.bundle here."
            )
        )


def shares_ca(files: Files, others: Files) -> bool:
    """Whether both have a CA in common."""
    return bool(_authorities(files).keys() & _authorities(others).keys())


def new_certificates(bundle: Path, files: Files, present: Files) -> dict[str, bytes]:
    """Return the certificate files that change.

    A machine only adds CAs. It keeps its certificate while the issuer of the bundle's one is new to
    it, because that may be new to the other machines too.

    Raises:
        CommandError: the servers could not work with the bundle's certificate.
    """
    known, found = _authorities(present), {}
    if added := [pem for der, pem in _authorities(files).items() if der not in known]:
        found[CA_FILE] = b"".join([present[CA_FILE].rstrip() + b"\n", *added] if known else added)
    if not files[SERVER_FILE]:
        if SERVER_FILE not in present:
            raise CommandError(
                f"{bundle} has no certificate, and neither has this machine. Write the bundles"
                " with `ledgermq init --new-certificates`."
            )
        return found
    hosts = _broker(present if BROKER_CONF in present else files).certified_hosts
    with server_context(files[SERVER_FILE]) as (context, path):
        _check_dates(bundle, path)
        for host in hosts:
            if trouble := _trouble(context, _authorities(files), host):
                raise CommandError(
                    printable(
                        f"Clients of {host} would refuse the certificate in {bundle}: {trouble}"
                        " Nothing was installed. Give `ledgermq init` the addresses that this"
                        f" machine's {BROKER_CONF} has."
                    )
                )
        is_early = known and SERVER_FILE in present and _trouble(context, known, None)
    return found if is_early else found | {SERVER_FILE: files[SERVER_FILE]}


def _broker(files: Files) -> BrokerConf:
    return BrokerConf(values_in(files.get(BROKER_CONF, b"")))


def _authorities(files: Files) -> dict[bytes, bytes]:
    """Return the CAs as PEM, by their DER form; line ends and comments do not matter."""
    with suppress(ValueError):
        found = certificates_in(files.get(CA_FILE, b""))
        return {der: ssl.DER_cert_to_PEM_cert(der).encode() for der in found}
    return {}


def _check_dates(bundle: Path, path: Path) -> None:
    certificate = read_certificate(path, is_chain=False)
    if certificate and (problem := certificate.invalidity()):
        raise CommandError(
            f"The certificate in {bundle} {problem}, so nothing was installed. This machine's clock"
            f" shows {datetime.now(UTC):%Y-%m-%d %H:%M} UTC. If that is right, write new bundles"
            " with `ledgermq init`, on a machine with the right time."
        )


def _trouble(server: ssl.SSLContext, authorities: Mapping[bytes, bytes], host: str | None) -> str:
    """Connect in memory; return why a client with these CAs refuses the server, else ""."""
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = host is not None
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        client.load_verify_locations(cadata=b"".join(authorities))
        near = client.wrap_bio(down, up, server_hostname=host)
        for end in (near, server.wrap_bio(up, down, server_side=True), near):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except (ssl.SSLError, ValueError) as e:
        return f"{getattr(e, 'verify_message', str(e)).rstrip('.')}."
    return ""
