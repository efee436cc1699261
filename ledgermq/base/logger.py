"""Loggers of the client, for programs whose log handlers may fail."""

import logging
import sys
import traceback


class _Logger(logging.Logger):
    def callHandlers(self, record: logging.LogRecord) -> None:
        """Pass a record to the program's handlers; print their errors, as Python's own do."""
        try:
            super().callHandlers(record)
        except Exception:  # noqa: BLE001 (the application's code)
            if logging.raiseExceptions and sys.stderr is not None:
                traceback.print_exc()


def get_logger(name: str) -> logging.Logger:
    """Return the logger of a module; an error in a log handler does not reach the caller."""
    logger = logging.getLogger(name)
    if type(logger) is logging.Logger:
        logger.__class__ = _Logger
    return logger
