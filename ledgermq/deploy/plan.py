"""The machines, options and secrets of a cluster, which `init` keeps in its folder. No I/O."""

from collections.abc import Sequence
from ipaddress import ip_address
from itertools import count, zip_longest
from typing import Final

import msgspec
from msgspec.structs import replace

from ledgermq.base.net.addresses import (
    is_host,
    is_ip,
    is_loopback,
    join_address,
    split_address,
    without_brackets,
)
from ledgermq.tooling.errors import BadInputError

# 0.9.0 has written version 1, and would drop the newer fields.
VERSION: Final = 2
CLUSTER: Final = "RaftCluster"
GROUP: Final = "RaftNode00"
NAME_SERVER_PORT, BROKER_PORT, RAFT_PORT, GRPC_PORT = 9876, 10911, 20911, 8081
_SIZES: Final = (3, 5)
_LONGEST_NAME, _LONGEST_LABEL = 253, 63


class Machine(msgspec.Struct, frozen=True):
    """A machine with a name server, a broker and mqproxy.

    Attributes:
        node: its broker's dLegerSelfId.
        replaces: the entry in dLegerPeers of the machine whose place it has taken.
        is_added: it came after the first `init`, or after `--recover`.
    """

    node: str
    host: str
    replaces: str = ""
    is_added: bool = False

    @property
    def peer(self) -> str:
        """Its entry in dLegerPeers."""
        return f"{self.node}-{join_address(self.host, RAFT_PORT)}"

    @property
    def name_server(self) -> str:
        """Its entry in namesrvAddr."""
        return join_address(self.host, NAME_SERVER_PORT)

    @property
    def bundle(self) -> str:
        """The name of its bundle's file."""
        return f"{self.node}.bundle"


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A cluster.

    Attributes:
        former: the machines that were replaced. Their ids are not given to others.
        name: a host name in all certificates.
        balancer, floating_ip: at most one of them is the group address.
        allows_plain: clients without TLS are served too.
        metrics_token: "" in a folder of 0.9.0, until `init` writes that folder again.
        keeps_certificates: the folder has a new CA, which some clients may still lack.
        former_address: the group address before this one. The certificates name it too, because
            the brokers change one at a time.
        chosen: the keys whose option a later `init` was given, and a token that it has added.
            `apply` changes only these, because the operator may have edited the others on the
            machines.
        file_sizes: the broker group's keys for the sizes of its files, which every later machine
            needs too. `apply` and `--recover` take them from the machines.
    """

    version: int
    machines: tuple[Machine, ...]
    operator_password: str
    inner_password: str
    former: tuple[Machine, ...] = ()
    name: str = ""
    balancer: str = ""
    floating_ip: str = ""
    allows_plain: bool = False
    metrics_token: str = ""
    keeps_certificates: bool = False
    former_address: str = ""
    chosen: frozenset[str] = frozenset()
    file_sizes: dict[str, str] = {}

    @property
    def name_servers(self) -> str:
        """The value of namesrvAddr."""
        return ";".join(each.name_server for each in self.machines)

    @property
    def endpoints(self) -> str:
        """The addresses of mqproxy, for gRPC clients."""
        hosts = [self.name] if self.name else [each.host for each in self.machines]
        return ";".join(join_address(host, GRPC_PORT) for host in hosts)

    @property
    def group_address(self) -> str:
        """The value of groupAddress; "" for none."""
        return join_address(self.floating_ip, BROKER_PORT) if self.floating_ip else self.balancer

    def certified_hosts(self, machine: Machine) -> list[str]:
        """Return all hosts at which clients may reach a machine."""
        places = filter(None, map(split_address, (self.group_address, self.former_address)))
        shared = [host for host, _ in places]
        hosts = (machine.host, self.name, *shared, "localhost", "127.0.0.1", "::1")
        return list(dict.fromkeys(filter(None, hosts)))

    def with_hosts(self, hosts: Sequence[str]) -> Plan:
        """Return the plan with these hosts; new ones come last.

        Raises:
            BadInputError: more than one machine is replaced.
        """
        machines = [each for each in self.machines if each.host in hosts]
        gone = [each for each in self.machines if each not in machines]
        new = [host for host in hosts if all(each.host != host for each in machines)]
        if new and len(gone) > 1:
            raise BadInputError(
                f"This cluster has the machines {' '.join(each.host for each in self.machines)}."
                " Name the same ones, add two, or replace one of them. For another cluster, choose"
                " another folder."
            )
        # A machine that returns still has the configuration of its id.
        nodes = {each.host: each.node for each in self.former}
        unused = count(1 + max(int(each.node[1:]) for each in (*self.machines, *self.former)))
        for host, old in zip_longest(new, gone[: len(new)]):
            node = nodes.get(host) or f"n{next(unused)}"
            machines.append(Machine(node, host, old.peer if old else "", is_added=True))
        former = (*(each for each in self.former if each.host not in new), *gone)
        return replace(self, machines=tuple(machines), former=former)


def checked_host(text: str) -> str:
    """Return a host in its usual spelling, without brackets.

    Raises:
        BadInputError: other machines cannot reach a host of this name, or no certificate can
            have it.
    """
    host = without_brackets(text).lower().removesuffix(".")
    is_address = is_ip(host) and "%" not in host
    labels = host.split(".")
    is_name = (
        is_host(host)
        and host.isascii()
        and not is_ip(host)
        and len(host) <= _LONGEST_NAME
        and all(0 < len(label) <= _LONGEST_LABEL and label[0] != "-" for label in labels)
    )
    if not (is_address or is_name):
        raise BadInputError(
            f"{text!a} is no IP address or host name. Give it without a port, as 192.168.0.11 or"
            " mq1.example.com."
        )
    address = ip_address(host) if is_address else None
    if is_loopback(host) or (address and (address.is_unspecified or address.is_multicast)):
        raise BadInputError(
            f"Other machines cannot reach a machine at {text}. Give its address in your network."
            " For a cluster on this machine, use `ledgermq start`."
        )
    return str(address or host)


def checked_hosts(texts: Sequence[str]) -> list[str]:
    """Return the hosts of a cluster's machines; raises as `checked_host`."""
    hosts = [checked_host(text) for text in texts]
    if twice := next((host for host in hosts if hosts.count(host) > 1), None):
        raise BadInputError(f"{twice} is named twice. Each broker needs its own machine.")
    if len(hosts) not in _SIZES:
        raise BadInputError(
            f"Name three or five machines, not {len(hosts)}: three survive the loss of one, and"
            " five the loss of two."
        )
    return hosts
