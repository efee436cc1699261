"""Compares the measurements of a story that passes with both releases. No I/O."""

from collections.abc import Mapping
from typing import NamedTuple

from .story import Step, to_text

# By measurement: how much worse than the last release's it may be, absolutely and as a share.
TOLERANCES = {
    "received": (20, 0.1),  # different bodies of a consumer group; in both directions
    "dead letters": (0, 0),
    "repeats": (20, 0.5),
    "refusals": (0, 0),
    "findings": (0, 0),  # of `doctor`
    "delay": (10, 0.5),  # seconds of the longest wait for deliveries
}


class Intended(NamedTuple):
    """A measurement that differs in stories with some text, and the changelog's words about it."""

    measurement: str
    in_story: str
    changelog: str


INTENDED = (
    Intended("delay", "fate=down", "A batch worker no longer guesses outages"),
    Intended("delay", "outage", "A batch worker no longer guesses outages"),
)


def differences(
    steps: list[Step], new: Mapping[str, float], old: Mapping[str, float]
) -> dict[str, str]:
    """Describe the differences, by measurement. A release that lacks a call measures nothing."""
    intended = {one.measurement for one in INTENDED if one.in_story in to_text(steps)}
    found = {}
    for name in sorted(new.keys() & old.keys()):
        kind, worse = name.partition(" of ")[0], new[name] - old[name]
        absolute, share = TOLERANCES[kind]
        worse = abs(worse) if kind == "received" else worse
        if worse > absolute + share * old[name] and kind not in intended:
            found[name] = f"{new[name]:.0f}; with the last release {old[name]:.0f}"
    return found
