"""The plan of a cluster whose folder is lost, from the files of one of its machines. No I/O."""

from collections.abc import Sequence

from msgspec.structs import replace

from ledgermq.base.net.addresses import split_address
from ledgermq.client import profile
from ledgermq.tooling.errors import BadInputError

from .bundle import BrokerConf
from .confs import METRICS_KEY
from .plan import VERSION, Layout, Machine, Plan, checked_hosts


def recovered(
    broker: BrokerConf, hosts: Sequence[str], certified: Sequence[str], layout: Layout
) -> Plan:
    """Return the plan.

    Args:
        hosts: the machines; without any, those of the broker's name servers.
        certified: the hosts in the certificate of that machine.
        layout: the one that it has recorded.

    Raises:
        BadInputError: the files do not describe these machines.
    """
    values = broker.values
    places = filter(None, map(split_address, values.get("namesrvAddr", "").split(";")))
    hosts = checked_hosts(hosts or [host for host, _ in places])
    members = [Machine(node, host) for node, host in broker.hosts.items()]
    if unknown := sorted(set(hosts) - {each.host for each in members}):
        raise BadInputError(
            f"These files do not name {unknown[0]} in dLegerPeers. Take those of the machine that"
            " has joined last."
        )
    if not broker.inner_password:
        raise BadInputError("These files have no innerClientAuthenticationCredentials of `init`.")
    # These machines have their certificates, unlike those that are added from now on.
    groups = (
        replace(group, machines=tuple(replace(m, is_added=False) for m in group.machines))
        for group in layout.groups
    )
    plan = Plan(
        VERSION,
        tuple(each for each in members if each.host in hosts),
        broker.operator_password or profile.new_password(),
        broker.inner_password,
        former=tuple(each for each in members if each.host not in hosts),
        balancer="" if broker.floating_ip else values.get("groupAddress", ""),
        floating_ip=broker.floating_ip,
        allows_plain=values.get("tls.server.mode") == "permissive",
        metrics_token=values.get(METRICS_KEY, ""),
        keeps_certificates=True,
        file_sizes=broker.file_sizes,
        layout=replace(layout, groups=tuple(groups)),
    )
    usual = plan.certified_hosts(Machine(broker.node, broker.hosts[broker.node]))
    return replace(plan, name=next((host for host in certified if host not in usual), ""))
