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

# 0.9.0 has written version 1, and would drop the newer fields. 0.10.0 would drop a `Layout`.
VERSION: Final = 2
VERSION_WITH_LAYOUT: Final = 3
CLUSTER: Final = "RaftCluster"
GROUP: Final = "RaftNode00"
NAME_SERVER_PORT, BROKER_PORT, RAFT_PORT, GRPC_PORT = 9876, 10911, 20911, 8081
# Each further group's ports are higher by this step, so 10921 stays free for a group made by hand.
_PORT_STEP: Final = 100
_SIZES: Final = (3, 5)
_LONGEST_NAME, _LONGEST_LABEL = 253, 63


class Machine(msgspec.Struct, frozen=True):
    """A machine, as a member of a broker group.

    Attributes:
        node: the dLegerSelfId of all its brokers.
        replaces: the entry in dLegerPeers of the machine whose place it has taken.
        is_added: it came after the first `init`, or after `--recover`.
    """

    node: str
    host: str
    replaces: str = ""
    is_added: bool = False

    @property
    def peer(self) -> str:
        """Its entry in the first group's dLegerPeers."""
        return f"{self.node}-{join_address(self.host, RAFT_PORT)}"

    @property
    def name_server(self) -> str:
        """Its entry in namesrvAddr."""
        return join_address(self.host, NAME_SERVER_PORT)

    @property
    def bundle(self) -> str:
        """The name of its bundle's file."""
        return f"{self.node}.bundle"


class Group(msgspec.Struct, frozen=True, omit_defaults=True):
    """A broker group; its name ends with the number from which its ports follow."""

    name: str
    machines: tuple[Machine, ...]
    former: tuple[Machine, ...] = ()

    @property
    def conf(self) -> str:
        """The name of its brokers' file, and so of their service."""
        return "broker.conf" if self.name == GROUP else f"{self.name}.conf"

    @property
    def hosts(self) -> list[str]:
        """Those of its machines."""
        return [each.host for each in self.machines]

    def port(self, first: int) -> int:
        """Return its port for what the first group serves at this one."""
        return first + _PORT_STEP * int(self.name[-2:])

    def peer(self, machine: Machine) -> str:
        """Return a machine's entry in its dLegerPeers."""
        return f"{machine.node}-{join_address(machine.host, self.port(RAFT_PORT))}"


class Layout(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a cluster has beyond the three servers on each machine of its first group.

    Attributes:
        groups: the further broker groups. A machine that is only in these has only brokers.
        data_dirs: the folder for the stores, by host; "" stands for all other hosts.
        dashboard: its host; "" for none.
    """

    groups: tuple[Group, ...] = ()
    data_dirs: dict[str, str] = {}
    dashboard: str = ""

    def data_dir(self, host: str) -> str:
        """Return the folder for a machine's stores; "" if none was chosen."""
        return self.data_dirs.get(host) or self.data_dirs.get("", "")


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """A cluster.

    Attributes:
        machines: those of the first broker group; each has a name server and mqproxy too.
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
    layout: Layout = Layout()

    @property
    def groups(self) -> tuple[Group, ...]:
        """All broker groups."""
        return Group(GROUP, self.machines, self.former), *self.layout.groups

    @property
    def all_machines(self) -> list[Machine]:
        """The machines of all groups, each as a member of its first one."""
        found: dict[str, Machine] = {}
        for machine in (each for group in self.groups for each in group.machines):
            found.setdefault(machine.host, machine)
        return list(found.values())

    def groups_at(self, host: str) -> list[Group]:
        """Return the groups that have a broker on a machine."""
        return [group for group in self.groups if host in group.hosts]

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
        """Return the plan with these hosts for the first group; new ones come last.

        A group on the same machines follows. A replacement takes over all of a machine's servers.

        Raises:
            BadInputError: more than one machine is replaced.
        """
        first = self._changed(before := self.groups[0], hosts)
        gone = [host for host in before.hosts if host not in hosts]
        successors = dict(zip(gone, (h for h in hosts if h not in before.hosts), strict=False))
        dashboard = successors.get(self.layout.dashboard, self.layout.dashboard)
        layout = replace(self.layout, dashboard=dashboard)
        plan = replace(self, machines=first.machines, former=first.former, layout=layout)
        for group in self.layout.groups:
            own = [successors.get(host, host) for host in group.hosts]
            follows = set(group.hosts) == set(before.hosts)
            plan = plan.with_group(group.name, hosts if follows else checked_hosts(own))
        return plan

    def with_group(self, name: str, hosts: Sequence[str]) -> Plan:
        """Return the plan with a further group on these hosts, or without it; see `with_hosts`."""
        groups = {group.name: group for group in self.layout.groups}
        before = groups.pop(name, Group(name, ()))
        if hosts:
            groups[name] = self._changed(before, hosts)
        layout = replace(self.layout, groups=tuple(groups[each] for each in sorted(groups)))
        return replace(self, layout=layout)

    def _changed(self, group: Group, hosts: Sequence[str]) -> Group:
        machines = [each for each in group.machines if each.host in hosts]
        gone = [each for each in group.machines if each not in machines]
        new = [host for host in hosts if host not in group.hosts]
        if new and len(gone) > 1:
            raise BadInputError(
                f"{group.name} has the machines {' '.join(group.hosts)}. Name the same ones, add"
                " two, or replace one of them. For another cluster, choose another folder."
            )
        # A machine that returns still has the configuration of its id.
        nodes = {m.host: m.node for each in self.groups for m in (*each.machines, *each.former)}
        unused = count(1 + max(int(node[1:]) for node in nodes.values()))
        for host, old in zip_longest(new, gone[: len(new)]):
            node, replaces = nodes.get(host) or f"n{next(unused)}", group.peer(old) if old else ""
            machines.append(Machine(node, host, replaces, is_added=bool(group.machines)))
        former = (*(each for each in group.former if each.host not in new), *gone)
        return Group(group.name, tuple(machines), former)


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
