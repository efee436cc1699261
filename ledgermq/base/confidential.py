"""Marks values that no configuration listing may show."""


class Confidential:
    """A value with a secret in it."""

    __slots__ = ()
