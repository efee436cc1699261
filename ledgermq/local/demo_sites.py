"""The command `ledgermq demo --sites`: a broker group across three sites loses the leader's site.

toxiproxy delays the links between the sites. It then drops all data of one site and closes no
connection, as after a loss of power, so the others must wait for their timeouts.
"""

import asyncio
import logging
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path

from .chaos.field import CLIENTS, Field
from .chaos.toxiproxy import BOTH_WAYS, ToxiproxyServer, poisoned, silent
from .chaos.toxiproxy_program import find_toxiproxy
from .demo_load import checked_load, tell
from .errors import TrialError
from .keeper import temporary

_ROUND_TRIPS_MS = {("A", "B"): 30, ("A", "C"): 60, ("B", "C"): 80}
_MEASURE_S, _FAILOVER_S = 3.0, 6.0

# The name of a site -> the ends of links in it.
Sites = Mapping[str, list[str]]


def run() -> None:
    """Run the drill on a cluster of its own, and remove it.

    Raises:
        TrialError: toxiproxy is missing, the cluster did not start, sends did not resume, or
            acknowledged messages are missing.
    """
    program = find_toxiproxy(None, tell, may_build=True)
    # The client would warn about the lost site.
    logging.getLogger("ledgermq").setLevel(logging.ERROR)
    tell("Starting two name servers and three brokers behind toxiproxy ...")
    folder = Path(tempfile.mkdtemp(prefix="ledgermq-")).resolve()
    with (
        temporary(folder),
        ToxiproxyServer(program, folder) as server,
        Field(folder, server) as field,
        ExitStack() as toxics,
    ):
        asyncio.run(_drill(field, toxics))


async def _drill(field: Field, toxics: ExitStack) -> None:
    """Measure three phases; the toxics stay, so the final check cannot read from the lost site."""
    first = _leader(field)
    second, third = (name for name in field.names if name != first)
    # `Field.leader` asks s0 first, so that name server must survive.
    sites = {"A": [first, "s1"], "B": [second, "s0", CLIENTS], "C": [third]}
    async with checked_load(field.name_servers_for(CLIENTS)) as senders:
        tell(f"In one site, a send takes {await senders.median_ms(_MEASURE_S):.0f} ms.")
        await asyncio.to_thread(_separate, field, sites, toxics)
        latency_ms = await senders.median_ms(_MEASURE_S)
        tell(f"With the leader in A and the clients in B, a send takes {latency_ms:.0f} ms.")
        senders.start_watch()
        lost = field.between(sites["A"], sites["B"] + sites["C"])
        await asyncio.to_thread(toxics.enter_context, silent(lost))
        tell("Site A has failed.")
        await asyncio.sleep(_FAILOVER_S)
        latency_ms = await senders.median_ms(_MEASURE_S)
        site = "B" if _leader(field) == second else "C"
        tell(f"For {senders.longest_ms:,} ms no send was acknowledged.")
        tell(f"With the leader in {site}, a send takes {latency_ms:.0f} ms.")


def _separate(field: Field, sites: Sites, toxics: ExitStack) -> None:
    """Delay the links between the sites."""
    for (one, other), ms in _ROUND_TRIPS_MS.items():
        links = field.between(sites[one], sites[other])
        toxics.enter_context(poisoned(links, "latency", streams=BOTH_WAYS, latency=ms // 2))
    trips = (f"{one}-{other} {ms} ms" for (one, other), ms in _ROUND_TRIPS_MS.items())
    tell(f"Now each broker has its own site. Round trips: {', '.join(trips)}.")


def _leader(field: Field) -> str:
    if (node := field.wait_for_leader()) is None:
        raise TrialError("The broker group has no leader.")
    return node.name
