"""Shared parts of the server programs: command line, warnings, log file, signals."""

import argparse
import asyncio
import codecs
import ctypes
import faulthandler
import io
import logging
import os
import re
import signal
import sys
from collections.abc import Iterable, MutableMapping, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from . import logs

log = logging.getLogger(__name__)

# As upstream's scripts pass it: the folder may contain blanks, the next option begins with a dash.
_USER_HOME = re.compile(r"(?:^|(?<=\s))-Duser\.home=(.*?)(?=\s+-|\s*$)")
_VARIABLES = re.compile(
    r"(?<!\S)-D(tls\.[\w.]+|rocketmq\.(?:acl\.plain\.file|namesrv\.domain(?:\.subgroup)?))=(\S+)"
)
# RocketMQ's guide to TLS still has it.
_OLD_TLS_MODE = re.compile(r"(?<!\S)-Dorg\.apache\.rocketmq\.remoting\.ssl\.mode=\S*")
_OLD_TLS_WARNING = (
    "-Dorg.apache.rocketmq.remoting.ssl.mode has no effect, as in RocketMQ: clients without TLS are"
    " served, too, unless you write -Dtls.server.mode=enforcing"
)
_NAME_SERVERS = re.compile(r"(?<!\S)-Drocketmq\.namesrv\.addr=(\S+)")

# Of glibc's malloc.h.
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
# glibc maps larger blocks separately, which costs new pages each time. It adapts both thresholds
# while a program runs, until one of them is set. They begin at 128 KiB, and asyncio allocates a
# buffer of 256 KiB for each read of a socket. A push has up to 1 MiB, and is copied a few times.
_MMAP_FROM_BYTES = 2 << 20
_KEPT_FREE_BYTES = 4 << 20


class DaemonParser(argparse.ArgumentParser):
    """Parses the options of upstream's servers, with one or two dashes, and --version."""

    def __init__(self, prog: str, usage: str) -> None:
        super().__init__(prog=prog, add_help=False, allow_abbrev=False)
        self._usage_line = usage
        self._add("c", "configFile", dest="config")
        self._add("h", "help", dest="help", action="store_true")
        self._add("m", "printImportantConfig", dest="print_important", action="store_true")
        self._add("n", "namesrvAddr", dest="namesrv")
        self._add("p", "printConfigItem", dest="print_all", action="store_true")
        self._add("v", "version", dest="version", action="store_true")

    def _add(self, letter: str, name: str, **how: Any) -> None:
        self.add_argument(f"-{letter}", f"-{name}", f"--{name}", **how)

    def read(self, arguments: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
        """Parse the options; also return a warning for each word that is not an option.

        RocketMQ's guides start a broker with `autoCreateTopicEnable=true` after the options.
        Upstream ignores such words, so an error would keep these brokers from starting.
        """
        options, words = self.parse_known_args(arguments)
        if wrong := [word for word in words if word.startswith("-")]:
            self.error(f"unrecognized arguments: {' '.join(wrong)}")
        return options, [_ignored_warning(word) for word in words]

    def error(self, message: str) -> NoReturn:
        """Report a wrong command line; exit code 2."""
        self.exit(2, f"{self.prog}: {message}\n{self._usage_line}\nTry: {self.prog} -h\n")


def _ignored_warning(word: str) -> str:
    advice = " Write it into the file that -c names" if "=" in word else ""
    return f"{word!r} on the command line has no effect, as in RocketMQ.{advice}"


class Reporter:
    """Reports errors and warnings of the program `prog` on stderr and in the log."""

    def __init__(self, prog: str, log: logging.Logger) -> None:
        self._prog = prog
        self._log = log

    def print_error(self, text: str) -> None:
        """Write one line to stderr."""
        sys.stderr.write(f"{self._prog}: {text}\n")

    def fail(self, reason: str) -> int:
        """Report why the program ends; returns its exit code."""
        self.print_error(reason)
        if logging.getLogger().handlers:  # without any, stderr would get it twice
            self._log.error("%s", reason)
        return 1

    def warn(self, warnings: Iterable[str], *, logged: bool = True) -> None:
        """Report warnings; `logged` is False while there is no log file."""
        for warning in warnings:
            self.print_error(f"warning: {warning}")
            if logged:
                self._log.warning("%s", warning)

    def check_assertions(self) -> bool:
        """Return False and report it under `python -O`, which removes assertions of invariants."""
        if not __debug__:
            self.print_error(
                "python -O removes the checks of this program's invariants; start it without -O"
            )
        return __debug__


def set_output_encoding() -> None:
    """Make stdout and stderr accept all characters in any locale.

    An ASCII locale gets UTF-8. Other locales get escapes for characters that they lack; these are
    valid in a configuration file.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            if codecs.lookup(stream.encoding).name == "ascii":
                stream.reconfigure(encoding="utf-8", errors="surrogateescape")
            else:
                stream.reconfigure(errors="backslashreplace")


def set_variables(env: MutableMapping[str, str]) -> None:
    """Set a variable for each -D option in JAVA_OPT for TLS, accounts and the address server."""
    env.update(
        (name, value.strip("\"'")) for name, value in _VARIABLES.findall(env.get("JAVA_OPT", ""))
    )


def apply_java_opt(env: MutableMapping[str, str]) -> list[str]:
    """Apply the options in JAVA_OPT that have a meaning without a JVM.

    -Duser.home=FOLDER moves the store and the logs: it sets HOME and LEDGERMQ_USER_HOME.
    -Drocketmq.namesrv.addr=LIST names the name servers: it sets NAMESRV_ADDR. -Dtls.KEY=VALUE sets
    a variable of the same name, see `tls_settings`. All other options are for a JVM.

    Returns:
        A warning if there are other options.
    """
    set_variables(env)
    options = env.pop("JAVA_OPT", "")
    if home := _USER_HOME.search(options):
        env["HOME"] = env["LEDGERMQ_USER_HOME"] = home[1]
    if servers := _NAME_SERVERS.search(options):
        env["NAMESRV_ADDR"] = servers[1].strip("\"'")
    warnings = [_OLD_TLS_WARNING] if _OLD_TLS_MODE.search(options) else []
    for known in (_USER_HOME, _NAME_SERVERS, _VARIABLES, _OLD_TLS_MODE):
        options = known.sub("", options)
    rest = " ".join(options.split())
    if not rest:
        return warnings
    return [
        *warnings,
        "JAVA_OPT is ignored, there is no JVM (only -Duser.home=, -Drocketmq.namesrv.*= and"
        f" -Dtls.*= are read): {rest}",
    ]


def tune_malloc() -> bool:
    """Make glibc keep less freed memory; call it before threads are started.

    By default glibc gives each thread its own heap and returns little of it to the system. One heap
    is enough, because only one thread at a time runs Python: under load a broker uses about 3 MB
    less.

    Returns:
        False with another C library, which keeps its defaults.
    """
    try:
        mallopt = ctypes.CDLL(None).mallopt
    except OSError, AttributeError, TypeError:
        return False
    settings = [
        (_M_ARENA_MAX, 1),
        (_M_TRIM_THRESHOLD, _KEPT_FREE_BYTES),
        (_M_MMAP_THRESHOLD, _MMAP_FROM_BYTES),
    ]
    return all(mallopt(parameter, value) for parameter, value in settings)


def start_log(file_name: str, warnings: list[str]) -> None:
    """Log to the file; if it cannot be opened, add a warning and continue without it."""
    try:
        logs.setup(file_name)
    except OSError as e:
        warnings.append(
            f"no log file: {e.strerror}: {e.filename}. Set ROCKETMQ_LOG_HOME to a folder that"
            " this user can write"
        )


def stop_signal() -> asyncio.Event:
    """Return an event that is set by signals to stop; call it in the running event loop.

    These are SIGTERM, SIGINT, and the SIGHUP of a terminal that was closed. Any other SIGHUP, and
    SIGUSR1, come from a program like logrotate: the log file is opened again. SIGQUIT writes the
    stack of each thread to stderr, as a JVM does.
    """
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    had_terminal = _has_terminal()

    def hang_up() -> None:
        if had_terminal and not _has_terminal():
            log.info("the terminal was closed")
            stopping.set()
        else:
            _open_log_again()

    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
        loop.add_signal_handler(signal.SIGHUP, hang_up)
    loop.add_signal_handler(signal.SIGUSR1, _open_log_again)
    with suppress(io.UnsupportedOperation, ValueError):  # stderr is no file, or closed
        faulthandler.register(signal.SIGQUIT, file=sys.stderr, all_threads=True)
    return stopping


def _has_terminal() -> bool:
    """Whether this process belongs to a terminal that is open."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
    except OSError:
        return False
    return True


def _open_log_again() -> None:
    log.info("signal to open the log file again")  # `LogFile` does so before each line
