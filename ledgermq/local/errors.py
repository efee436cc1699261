"""Errors of commands on this machine's processes; each has its exit code."""

from ledgermq.base.errors import CallerError


class TrialError(CallerError):
    """A command failed; the text has lines with cause, place and next step."""

    exit_code = 1


class WrongArgumentError(TrialError):
    """A wrong command, argument or setting."""

    exit_code = 2


class PortTakenError(TrialError):
    """Another process uses a port."""

    exit_code = 4


class NotRunningError(TrialError):
    """The process or the cluster does not run."""

    exit_code = 5
