"""The checked load: it sends numbered messages, and counts those that arrive or are lost."""

from .load import CHECK_S, Load, Shape, quiet_clients
from .own_topic import own_topic, remove_left_topics
from .tally import Counts

__all__ = ["CHECK_S", "Counts", "Load", "Shape", "own_topic", "quiet_clients", "remove_left_topics"]
