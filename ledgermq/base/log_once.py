"""Logs a lasting or recurring problem once instead of at every attempt."""

import logging
from collections.abc import Callable, Hashable
from typing import Any, Final

from .clock import mono_ms

MAX_KEYS: Final = 1000


class LogOnce:
    """Omits a line whose key was logged within `again_ms`, or by default since the last `reset`.

    The key is the line's text, unless the caller gives another one.
    """

    def __init__(self, logger: logging.Logger, again_ms: float = float("inf")) -> None:
        self._logger = logger
        self._again_ms = again_ms
        self.logged_ms: dict[Hashable, int] = {}

    def log(self, level: int, text: str, *args: object, key: Hashable = None) -> None:
        """Log a line, unless it repeats an earlier one."""
        key, now_ms = text % args if key is None else key, mono_ms()
        if key in self.logged_ms and now_ms - self.logged_ms[key] < self._again_ms:
            return
        if len(self.logged_ms) >= MAX_KEYS:
            self.reset()
        self.logged_ms[key] = now_ms
        self._logger.log(level, text, *args)

    def warning(self, text: str, *args: object, key: Hashable = None) -> None:
        """See `log`."""
        self.log(logging.WARNING, text, *args, key=key)

    def error(self, text: str, *args: object, key: Hashable = None) -> None:
        """See `log`."""
        self.log(logging.ERROR, text, *args, key=key)

    def forget(self, key: Hashable) -> None:
        """Forget one line, because its problem is gone."""
        self.logged_ms.pop(key, None)

    def reset(self, is_gone: Callable[[Any], bool] = lambda _key: True) -> None:
        """Forget the lines whose problem is gone, by their keys; by default all."""
        if self.logged_ms:
            self.logged_ms = {key: ms for key, ms in self.logged_ms.items() if not is_gone(key)}
