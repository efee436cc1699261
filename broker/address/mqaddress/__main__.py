"""The command line of `mqaddress`."""

import argparse
import sys
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address

from . import AddressError

_ACCOUNT_DIR = "/var/run/secrets/kubernetes.io/serviceaccount"


def _floating_address(text: str) -> IPv4Address | IPv6Address:
    try:
        address = ip_address(text)
    except ValueError:
        pass
    else:
        is_special = address.is_unspecified or address.is_loopback or address.is_multicast
        if not is_special and "%" not in text:
            return address
    raise argparse.ArgumentTypeError(
        f"{text!r} cannot be a floating IP. Write it like 192.168.0.100, without port or prefix"
    )


def _port(text: str) -> int:
    if text.isdecimal() and 2 < int(text) < 1 << 16:
        return int(text)
    raise argparse.ArgumentTypeError(f"{text!r} is not a port from 3 to 65535")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="mqaddress",
        description="Move the address of a broker group to this node (up), or release it (down)."
        " Write the command without its last word into groupAddressCommand.",
    )
    kinds = parser.add_subparsers(dest="kind", required=True)
    ip = kinds.add_parser("ip", help="a floating IP; needs CAP_NET_ADMIN and CAP_NET_RAW")
    ip.add_argument("address", type=_floating_address, help="an unused IP of this machine's subnet")
    ip.add_argument("--device", help="the network interface; default: the one in that subnet")
    service = kinds.add_parser("service", help="a Kubernetes Service; needs $POD_IP")
    service.add_argument("name", help="of a Service without a selector, and of its EndpointSlice")
    service.add_argument(
        "--account-dir",
        default=_ACCOUNT_DIR,
        help="has the files token, ca.crt and namespace; default: %(default)s",
    )
    for kind in (ip, service):
        kind.add_argument("action", choices=("up", "down"))
    shared = kinds.add_parser(
        "socket", help="instead, keep a socket open for nodes with groupAddressSocketExternal"
    )
    shared.add_argument("port", type=_port, help="that of groupAddress, for IPv4")
    shared.add_argument("folder", help="the nodes' groupAddressSocketDir")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run `mqaddress`; exit codes: 0 done or already so, 1 failed, 2 wrong usage."""
    options = _parser().parse_args(arguments)
    # Imported here: a floating IP need not wait for HTTP and TLS to load.
    try:
        if options.kind == "ip":
            from .floating_ip import move_ip  # noqa: PLC0415

            move_ip(options.address, options.device, is_up=options.action == "up")
        elif options.kind == "socket":
            from .sockets import offer_sockets  # noqa: PLC0415

            offer_sockets(options.port, options.folder)
        else:
            from .kubernetes import move_service  # noqa: PLC0415

            move_service(options.name, options.account_dir, is_up=options.action == "up")
    except AddressError as e:
        sys.stderr.write(f"mqaddress: {e}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
