"""The claims of exclusive names: which client of a lite consumer group has added each one last.

A leader of an older release would give a subscriber the messages of all names. So log and dump have
at least an empty list of claims if any group has subscribers, and such a release stops there.
"""

from collections.abc import Iterable, Sequence

from ledgermq.base.override import override

from .base import Change, Entry, Part, State, Tagged, slices

# Consumer group, name, client id.
Claim = tuple[str, str, str]


class ClaimsPut(Tagged, frozen=True, tag="claims"):
    """Replace the earlier claims of these names; see `Feature.KEYS`. It is also a row of a dump."""

    claims: list[Claim]


class ClaimsDelete(Tagged, frozen=True, tag="claims.delete"):
    """Forget these claims, unless another client has claimed the name since."""

    claims: list[Claim]


class ClaimPart(Part):
    """Keeps the claims in the order of their records."""

    OPS = ClaimsPut, ClaimsDelete
    ROWS = (ClaimsPut,)

    @override
    def apply(self, state: State, op: ClaimsPut | ClaimsDelete, entry: Entry) -> Change | None:
        for group, name, client_id in op.claims:
            if isinstance(op, ClaimsPut):
                state.claims.pop((group, name), None)
                state.claims[group, name] = client_id
            elif state.claims.get((group, name)) == client_id:
                del state.claims[group, name]
        return None  # nothing waits for the change

    @override
    def dump(self, state: State, size: int) -> Iterable[Tagged]:
        if not state.claims and any(group.has_subscribers for group in state.groups.values()):
            return [ClaimsPut([])]
        claims = ((*of, client_id) for of, client_id in state.claims.copy().items())
        return map(ClaimsPut, slices(claims, size))

    @override
    def restore(self, state: State, rows: Sequence[ClaimsPut]) -> None:
        state.claims = {(group, name): one for row in rows for group, name, one in row.claims}
