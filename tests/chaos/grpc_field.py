"""Two proxies in front of a cluster, and their faults; toxiproxy carries each connection.

Clients connect to one link, which is an L4 balancer: it leads to one proxy at a time.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from ledgermq.local.faults.network import Toxics
from ledgermq.local.toxiproxy.api import Api, Link
from tests.support.certificates import Authority
from tests.support.cluster import CLUSTER_NAME, HOST, Cluster, Node, PythonLauncher
from tests.support.ports import reserve_port
from tests.support.toxiproxy import new_link
from tests.support.users import USER_KEYS

LEASE_S = 6
LANGUAGES = ("go", "java", "python")
_KEYS = {
    "rocketMQClusterName": CLUSTER_NAME,
    "defaultInvisibleTimeMills": str(LEASE_S * 1000),
    "minInvisibleTimeMillsForRecv": str(LEASE_S * 1000),
    "renewAheadTimeMillis": str(LEASE_S * 500),
    "tls.enable": "false",  # not to brokers
}
_USER_KEYS = {key: value for key, value in USER_KEYS.items() if key != "initAuthenticationUser"}


@dataclass(frozen=True, slots=True)
class Setup:
    """Which official client a run has, and how it connects; `keys` are further keys of mqproxy."""

    language: str = "go"
    has_tls: bool = True
    has_users: bool = True
    keys: Mapping[str, str] = field(default_factory=dict, repr=False)

    @classmethod
    def of(cls, seed: int) -> Self:
        """Six seeds in a row have each language with and without users and TLS."""
        is_secure = seed // len(LANGUAGES) % 2 == 0
        return cls(LANGUAGES[seed % len(LANGUAGES)], is_secure, is_secure)


class GrpcField:
    """The proxies, which run within a `with` block.

    Attributes:
        broker_links: toxiproxy's links to the brokers; the caller may add further ones.
        endpoint: the address of `client_link`, which leads to the proxy `serving`.
    """

    def __init__(
        self,
        folder: Path,
        setup: Setup,
        links: Api,
        name_servers: str,
        broker_links: Sequence[Link],
        launcher: PythonLauncher | None = None,
    ) -> None:
        self.folder, self.setup = folder, setup
        self.name_servers, self.broker_links = name_servers, broker_links
        folder.mkdir(exist_ok=True)
        self.endpoint = f"{HOST}:{reserve_port()}"
        self.authority = Authority(folder)
        self._links = links
        self._cluster = Cluster(folder, brokers=0, name_servers=0, launcher=launcher)

    def __enter__(self) -> Self:
        keys = self.authority.keys("enforcing", "proxy") if self.setup.has_tls else {}
        keys |= _KEYS | {"namesrvAddr": self.name_servers} | dict(self.setup.keys)
        keys |= _USER_KEYS if self.setup.has_users else {}
        self.serving, _ = (self._cluster.add_proxy(f"proxy{n}", **keys) for n in range(2))
        self.client_link = new_link(
            self._links, self.folder.name, self.endpoint, self.serving.address
        )
        return self

    def __exit__(self, *_: object) -> None:
        self._cluster.stop(grace_s=0)

    def fail_over(self) -> Node:
        """Lead the clients to the other proxy, which ends their connections; return the first."""
        first = self.serving
        self.serving = next(proxy for proxy in self._cluster.proxies if proxy is not first)
        self.client_link.call("POST", body={"upstream": self.serving.address})
        return first

    # --- faults: each lasts while its block runs ------------------------------------------------

    @contextmanager
    def stop_proxy(self) -> Iterator[None]:
        assert self._cluster.terminate(self.serving) == 0, self.serving.log_tail()
        first = self.fail_over()
        yield
        self._cluster.restart(first)

    @contextmanager
    def kill_proxy(self) -> Iterator[None]:
        assert self.serving.alive, self.serving.log_tail()
        self._cluster.kill9(self.serving)
        first = self.fail_over()
        yield
        self._cluster.restart(first)

    def lose_responses_of_proxy(self) -> AbstractContextManager[object]:
        return Toxics([self.client_link], "timeout", timeout=0)

    def lose_responses_of_brokers(self) -> AbstractContextManager[object]:
        return Toxics(self.broker_links, "timeout", timeout=0)


FAULTS: dict[str, Callable[[GrpcField], AbstractContextManager[object]]] = {
    "stop-proxy": GrpcField.stop_proxy,
    "kill-proxy": GrpcField.kill_proxy,
    "lose-proxy-responses": GrpcField.lose_responses_of_proxy,
    "lose-broker-responses": GrpcField.lose_responses_of_brokers,
}
