"""The checked load: it sends numbered messages, and counts those that arrive or are lost."""

from .load import Load, Shape
from .tally import Counts

__all__ = ["Counts", "Load", "Shape"]
