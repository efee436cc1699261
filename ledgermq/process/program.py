"""Runs a server as a program: options, configuration, warnings, boot line, signals."""

import asyncio
import logging
import os
import sys
from abc import ABC, abstractmethod
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Protocol, override

from ledgermq import __version__
from ledgermq.base import pausing_python
from ledgermq.base.errors import LedgerMQError
from ledgermq.base.net.addresses import is_loopback
from ledgermq.base.net.listening import wait_for_closing_ports
from ledgermq.base.net.open_files import raise_file_limit
from ledgermq.base.net.own_machine import HOW_TO_OPEN
from ledgermq.remoting.acl.access import Access

from . import loaded, refused_start
from .collector import Collector
from .configuration import OnePortConfig, ServerConfig
from .daemon import (
    DaemonParser,
    Reporter,
    apply_java_opt,
    set_output_encoding,
    start_log,
    stop_signal,
)
from .event_loop import new_event_loop
from .metrics import open_to_all
from .probes import serving_probes
from .reading import NOT_SET, Reading
from .steps import StepWatch

# After each system call, the loop waits up to this long for a thread that runs Python code.
_SWITCH_INTERVAL_S = 0.0002


class Program[C: ServerConfig](ABC):
    """The command of a server.

    Args:
        name: "broker" for the command mqbroker, the file broker.log and the logger ledgermq.broker.
        help_text: its first line is the usage.

    Attributes:
        parser: has the options of all servers; a subclass adds its own.
    """

    def __init__(self, name: str, help_text: str) -> None:
        self._name = name
        self._help = help_text
        self.log = logging.getLogger(f"ledgermq.{name}")
        self.reporter = Reporter(f"mq{name}", self.log)
        self.parser = DaemonParser(f"mq{name}", help_text.partition("\n")[0])
        self.parser.add_argument("--check-access", action="store_true")

    def run(self, arguments: Sequence[str] | None) -> int:
        """Run the command; return the exit code, 0 or 1. Wrong options end the process with 2."""
        set_output_encoding()
        if not self.reporter.check_assertions():
            return 1
        options, ignored = self.parser.read(sys.argv[1:] if arguments is None else arguments)
        if options.help or options.version:
            sys.stdout.write(self._help if options.help else f"{self.version()}\n")
            return 0
        try:
            warnings = apply_java_opt(os.environ) + ignored
            reading = self.read(Path(options.config) if options.config else None, options)
            reading.warnings[:0] = warnings
            if options.check_access:
                return self._check_access(reading, options.config)
            return self.execute(reading, options)
        except OSError as e:
            return self.reporter.fail(f"{e.filename}: {e.strerror}" if e.filename else str(e))
        except LedgerMQError as e:
            return self.reporter.fail(str(e))

    def _check_access(self, reading: Reading[C], file: str | None) -> int:
        """Fail unless the operator has decided whom the server serves; the systemd units ask."""
        config, _ = reading.checked()
        reason = (
            f"{file or NOT_SET}: there are neither accounts nor a bindAddress, so other machines"
            f" would be refused. {HOW_TO_OPEN}. For this machine alone, write bindAddress=127.0.0.1"
        )
        refused_start.save(config.PROGRAM, "" if config.serves_others else reason)
        return 0 if config.serves_others else self.reporter.fail(reason)

    def execute(self, reading: Reading[C], options: Namespace) -> int:
        """Print the configuration, or serve until SIGTERM or SIGINT; return the exit code."""
        config, warnings = reading.checked()
        if options.print_all or options.print_important:
            self.reporter.warn(warnings, logged=False)
            sys.stdout.writelines(f"{x}\n" for x in config.lines(important=not options.print_all))
            return 0
        start_log(f"{self._name}.log", warnings)
        refused_start.save(config.PROGRAM, "")
        loaded.save(config.file)
        raise_file_limit()
        self.reporter.warn(warnings + pausing_python.warnings())
        self.prepare(reading)
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            runner.run(self._serve_with_probes(config, options))
        return 0

    async def _serve_with_probes(self, config: C, options: Namespace) -> None:
        async with serving_probes(self._name):
            await self.serve(config, options)

    @contextmanager
    def short_steps(self) -> Iterator[None]:
        """A context for a started server, which limits its loop's pauses and reports long ones."""
        Collector()
        sys.setswitchinterval(_SWITCH_INTERVAL_S)
        with closing(StepWatch()):
            yield

    def announce(self, line: str) -> None:
        """Write a line to stdout and to the log; RocketMQ's guides look for the boot line there."""
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
        self.log.info("%s", line)

    def version(self) -> str:
        """Return the line that `-v` prints."""
        return f"ledgermq {__version__}"

    @abstractmethod
    def read(self, path: Path | None, options: Namespace) -> Reading[C]:
        """Read the configuration from the file, the options and the environment."""

    @abstractmethod
    def prepare(self, reading: Reading[C]) -> None:
        """Wait for the ports, and do the other work that precedes the event loop."""

    @abstractmethod
    async def serve(self, config: C, options: Namespace) -> None:
        """Start the server, announce it, and stop it after a signal."""


class Server(Protocol):
    """A server on one port; `address` is host:port once it has started."""

    access: Access

    @property
    def address(self) -> str: ...  # noqa: D102

    async def start(self) -> None: ...  # noqa: D102

    async def stop(self) -> None: ...  # noqa: D102


class OnePortProgram[P: OnePortConfig](Program[P]):
    """The command of a name server or a gRPC endpoint."""

    @override
    def prepare(self, reading: Reading[P]) -> None:
        config = reading.config
        metrics_port = 0 if config.metrics_token else config.metrics_prom_exporter_port
        if config.acl_enable and metrics_port and not is_loopback(config.host):
            self.reporter.warn([open_to_all(metrics_port)])
        wait_for_closing_ports([(config.host, config.port)], self.reporter.warn)

    @override
    async def serve(self, config: P, options: Namespace) -> None:
        stopping = stop_signal()
        server = self.make_server(config)
        self.reporter.warn(self.access_warnings(config, server.access))
        await server.start()
        self.announce(self.boot_line(config, server.address))
        with self.short_steps():
            await stopping.wait()
        await server.stop()

    def access_warnings(self, config: P, access: Access) -> list[str]:
        """Return the warnings about unprotected access."""
        return access.warnings("" if config.has_accounts else config.bind_address, config.port)

    @abstractmethod
    def make_server(self, config: P) -> Server:
        """Return the server, which does not listen yet."""

    @abstractmethod
    def boot_line(self, config: P, address: str) -> str:
        """Return the line by which people and scripts see that the server has started."""
