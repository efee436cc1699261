"""ledgermq and NATS as production runs them: the load has a user, and all its links have TLS.

Both accept plain connections too, on which the load is prepared. The name server is open.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from bench.programs import environment
from ledgermq.remoting.acl.rules import Rule
from ledgermq.remoting.command import RemotingCommand
from tests.support import wait_until
from tests.support.certificates import Authority
from tests.support.cluster import CLUSTER_NAME, Launcher, ask
from tests.support.users import ROOT, SHOP, USER_KEYS, create_user, put_rules

from . import nats, ours

# See load/protection.go.
AUTHORITY_VARIABLE = "LOAD_TLS_AUTHORITY"
# The load's user is no Super user, so rules decide.
_RULES = Rule("Topic:*", ["Create", "Update", "Pub", "Sub"]), Rule("Group:*", ["Create", "Sub"])


@contextmanager
def group(
    folder: Path, launcher: Launcher, *, tls: bool, with_proxy: bool = False
) -> Iterator[ours.RemotingPeer]:
    """A broker group with users; until it ends, the load generator signs its requests."""
    conf, variables = USER_KEYS, ours.variables_of(SHOP)
    if tls:
        authority = Authority(folder)
        conf = conf | authority.keys("permissive")
        variables[AUTHORITY_VARIABLE] = str(authority.path)
    with (
        environment(ours.variables_of(ROOT)),
        ours.group(folder, conf=conf, launcher=launcher) as peer,
    ):
        for command in (create_user(SHOP), put_rules(SHOP.access_key, *_RULES)):
            # The leader creates the Super user a moment after its election.
            wait_until(partial(_succeeds, peer, command), ours.TOPIC_TIMEOUT_S, "the load's user")
        if with_proxy:
            keys = {key: value for key, value in conf.items() if key != "initAuthenticationUser"}
            proxy = peer.cluster.add_proxy(rocketMQClusterName=CLUSTER_NAME, **keys)
            peer.proxy_address, peer.proxy_pid = proxy.address, proxy.pid
        with environment(variables):
            yield peer


def _succeeds(peer: ours.RemotingPeer, command: RemotingCommand) -> bool:
    return ask(peer.leader_address(), command).code == 0


@contextmanager
def nats_group(folder: Path, binary: Path) -> Iterator[nats.NatsGroup]:
    """Three NATS servers with a user and TLS, which the load generator uses until they end."""
    authority = Authority(folder)
    path = authority.issue()
    key = path.with_suffix(".key")
    tls = f'tls {{cert_file: "{path}", key_file: "{key}", ca_file: "{authority.path}"}}'
    users = f'{{user: {SHOP.access_key}, password: "{SHOP.secret_key}"}}, {{user: setup}}'
    access = f"authorization {{users: [{users}]}}\nno_auth_user: setup\nallow_non_tls: true"
    with (
        environment(ours.variables_of(SHOP) | {AUTHORITY_VARIABLE: str(authority.path)}),
        nats.NatsGroup(folder, binary, tls=tls, access=access) as peer,
    ):
        yield peer
