"""Errors that end a command of `ledgermq`; each has its exit code."""

from ledgermq.base.errors import CallerError


class CommandError(CallerError):
    """A command failed; the text has lines with cause, place and next step."""

    exit_code = 1


class BadInputError(CommandError):
    """A wrong argument, or a wrong file that an argument names."""

    exit_code = 2
