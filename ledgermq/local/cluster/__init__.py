"""A local cluster, with or without toxiproxy: its settings, its nodes, their start and state."""

from .cluster import Cluster, Killed
from .layout import FIRST_GROUP

__all__ = ["FIRST_GROUP", "Cluster", "Killed"]
