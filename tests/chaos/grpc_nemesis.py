"""Adds gRPC clients to a chaos run, and their faults to those that its seed draws."""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import override
from unittest.mock import patch

from ledgermq.admin import mqadmin
from ledgermq.local.chaos.catalogue.faults import Kind, Victims
from ledgermq.local.cluster.layout import CLIENTS, GROUP
from ledgermq.tooling.report.record import RunRecord
from tests.support.users import ROOT, USER_KEYS

from .field import Field
from .grpc_field import FAULTS, GrpcField, Setup
from .grpc_load import CREATE_GROUPS, CREATE_TOPIC, CREATE_USER, GrpcLoad
from .history import KeyedHistory
from .progress import ProgressNemesis

# Each fault of the proxies is drawn so many times as often as one of the brokers.
_WEIGHT = 3


@contextmanager
def users(setup: Setup | None) -> Iterator[str]:
    """Yield the brokers' lines for the users of a setup; classic clients sign as the Super user."""
    if setup is None or not setup.has_users:
        yield ""
        return
    with patch.dict(
        os.environ, LEDGERMQ_ACCESS_KEY=ROOT.access_key, LEDGERMQ_SECRET_KEY=ROOT.secret_key
    ):
        yield "".join(f"{key}={value}\n" for key, value in USER_KEYS.items())


@contextmanager
def grpc_clients(field: Field, setup: Setup, history: KeyedHistory) -> Iterator[GrpcLoad]:
    """Run two proxies and their clients; the proxies share the links of the classic clients."""
    names, links = field.settings.name_server, field.between([CLIENTS], [GROUP, *field.names])
    api = field.api()
    assert api
    for line in (*(CREATE_USER if setup.has_users else ()), CREATE_TOPIC, *CREATE_GROUPS):
        mqadmin.main([*line.split(), "-n", names], standalone_mode=False)
    with (
        GrpcField(field.settings.folder / "grpc", setup, api, names, links) as proxies,
        GrpcLoad(proxies, history) as load,
    ):
        load.start()
        yield load


class GrpcNemesis(ProgressNemesis):
    """After a fault of the proxies it waits for the messages, as a later kill would free them."""

    def __init__(
        self,
        field: Field,
        rng: Random,
        record: RunRecord,
        kinds: Sequence[str] | None,
        load: GrpcLoad,
    ) -> None:
        super().__init__(field, rng, record, kinds)
        self._load = load
        names = [name for name in FAULTS if kinds is None or name in kinds]
        self._kinds += [
            Kind(name, partial(self._fault, name), 0.5, 2.5) for name in names
        ] * _WEIGHT

    @contextmanager
    def _fault(self, name: str, *_: object) -> Iterator[Victims]:
        victim = self._load.field.serving.name
        with FAULTS[name](self._load.field):
            yield (victim,)

    @override
    def bring(
        self, kinds: Sequence[Kind], tell: Callable[[int, str], None] = lambda _n, _what: None
    ) -> None:
        with self._load.outage():
            super().bring(kinds, tell)
        if any(kind.name in FAULTS for kind in kinds) and not self.halt.is_set():
            self._load.wait_for_sends()
            self._load.drain()
