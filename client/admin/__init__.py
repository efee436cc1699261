"""Administration of topics and consumer groups, for `Admin` and mqadmin."""

from .admin import Admin, GroupMember, QueueLag, TopicSettings

__all__ = ["Admin", "GroupMember", "QueueLag", "TopicSettings"]
