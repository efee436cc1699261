"""Administration of topics and consumer groups, for `Admin` and mqadmin."""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .admin import Admin, GroupMember, QueueLag, TopicSettings

__all__ = ["Admin", "GroupMember", "QueueLag", "TopicSettings"]


def __getattr__(name: str) -> object:
    # Imported on first use: mqadmin needs only the sessions, and starts faster without `Admin`.
    if name in __all__:
        return getattr(import_module(".admin", __name__), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
