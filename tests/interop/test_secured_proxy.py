"""The official gRPC clients pass the cases of `test_proxy.py` as a Normal user, and by TLS."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache

import pytest

from ledgermq import Rule, sync
from tests.interop import jvm, test_proxy
from tests.interop.conftest import unavailable
from tests.interop.grpc_clients import LANGUAGES, grpc_client
from tests.interop.java_client import Session
from tests.interop.old_clients import ClientMissingError
from tests.interop.test_proxy import CASES, QUICK_TRANSACTIONS, Clients
from tests.support.certificates import Authority
from tests.support.cluster import CLUSTER_NAME, Cluster
from tests.support.users import ROOT, SHOP, USER_KEYS

pytestmark = pytest.mark.interop

# Not for dead-letter topics, nor for the cluster.
RULES = [Rule(f"Topic:{name}_*", ["Pub", "Sub"]) for name in (*CASES, "keys", "lite")]
RULES.append(Rule("Group:G_*", ["Sub"]))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("secured-proxy")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LEDGERMQ_ACCESS_KEY", ROOT.access_key)
        patch.setenv("LEDGERMQ_SECRET_KEY", ROOT.secret_key)
        with Cluster(folder, extra_conf=QUICK_TRANSACTIONS | USER_KEYS) as cluster:
            with sync.Admin(cluster.name_server) as admin:
                admin.create_user(SHOP.access_key, SHOP.secret_key)
                admin.set_rules(SHOP.access_key, RULES)
            yield cluster


@pytest.fixture(scope="module")
def clients(cluster: Cluster) -> Iterator[Clients]:
    authority = Authority(cluster.folder)
    keys = {key: value for key, value in USER_KEYS.items() if key != "initAuthenticationUser"}
    keys |= authority.keys("enforcing", "proxy") | {"tls.enable": "false"}  # not to brokers
    address = cluster.add_proxy(rocketMQClusterName=CLUSTER_NAME, **keys).address
    names = ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "NODE_EXTRA_CA_CERTS")
    trust = dict.fromkeys(names, str(authority.path))
    with ExitStack() as stack:

        @cache
        def client(language: str) -> Session:
            home = cluster.folder / language
            try:
                session = grpc_client(language, address, home, tls=True, keys=SHOP, variables=trust)
                return stack.enter_context(session)
            except (jvm.JavaMissingError, ClientMissingError) as e:
                unavailable(str(e))

        yield client


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("language", LANGUAGES)
def test_each_kind_of_message(cluster: Cluster, clients: Clients, language: str, name: str) -> None:
    test_proxy.test_each_kind_of_message(cluster, clients, language, name)


@pytest.mark.parametrize("language", LANGUAGES)
def test_keys_and_lite_topics(cluster: Cluster, clients: Clients, language: str) -> None:
    test_proxy.test_a_failing_key_delays_no_other(cluster, clients, language)
    test_proxy.test_a_lite_consumer_gets_its_name(cluster, clients, language)
