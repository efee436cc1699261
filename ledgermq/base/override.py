"""Marks methods that a base class documents: `typing.override`, which Python 3.11 does not have."""

from typing import TYPE_CHECKING, TypeVar

__all__ = ["override"]

Method = TypeVar("Method")

if TYPE_CHECKING:
    from typing_extensions import override
else:

    def override(method: Method) -> Method:
        """Return the method as it is; type checkers compare it with that of the base class."""
        return method
