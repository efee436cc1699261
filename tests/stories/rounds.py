"""Consecutive seeds form a round: stories that run at once, and share a cluster and its fault.

Starting and running servers costs more than the clients of a story do. A run has few rounds, so
their kinds and deployments take turns instead of being drawn. No I/O.
"""

from collections import defaultdict
from random import Random

from .generator import write_story
from .scripts.generator import write_script
from .story import FAULTS, RAFT_DEPLOYMENTS, Step

ROUND_SIZE = 12
# The lengths have no common divisor, so each pair occurs.
_WRITERS = (write_script, write_story, write_script, write_story, write_script)
_DEPLOYMENTS = ("dledger", "single", "dledger", "two-groups", "dledger", "2m-noslave", "dledger")

Round = dict[str, list[Step]]


def generate(seed: int) -> list[Step]:
    number = seed // ROUND_SIZE
    write, pick = _WRITERS[number % len(_WRITERS)], Random(f"round {number}").choice
    start = Step("start", _DEPLOYMENTS[number % len(_DEPLOYMENTS)])
    if write is write_script:
        return write_script(Random(seed), start, Step(pick(FAULTS), "leader"))
    brokers = ["leader"] * 3 + ["follower"] * (start.name in RAFT_DEPLOYMENTS)
    restart = Step("restart", pick([*brokers, "namesrv", "proxy"]))
    kill = Step("kill", pick(brokers), seconds=pick((1, 1, 15)))
    return write_story(Random(seed), start, pick((restart, kill)) if number % 3 else None)


def to_rounds(stories: Round) -> list[Round]:
    """Put stories with the same deployment and fault together."""
    rounds = defaultdict[object, Round](dict)
    for name, steps in stories.items():
        faults = [step for step in steps if step.verb in FAULTS]
        rounds[steps[0], *faults][name] = steps
    return list(rounds.values())
