"""Errors of the clusters on this machine; each has its exit code."""

from ledgermq.tooling.errors import CommandError


class TrialError(CommandError):
    """A local cluster or a test's cluster failed; the text has cause, place and next step."""


class WrongArgumentError(TrialError):
    """A wrong command, argument or setting."""

    exit_code = 2


class PortTakenError(TrialError):
    """Another process uses a port."""

    exit_code = 4


class NotRunningError(TrialError):
    """The process or the cluster does not run."""

    exit_code = 5
