"""Blocking clients, which run the asyncio clients in a thread."""

from .clients import *  # noqa: F403
