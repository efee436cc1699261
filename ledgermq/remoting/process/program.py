"""Runs a server with a `ServerConfig` as a program: options, warnings, boot line, signals."""

import asyncio
import logging
import os
import sys
from argparse import Namespace
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

from ledgermq import __version__
from ledgermq.remoting.acl.access import Access
from ledgermq.remoting.addresses import is_loopback
from ledgermq.remoting.errors import CallerError
from ledgermq.remoting.listening import wait_for_closing_ports

from .configuration import ServerConfig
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
from .open_files import raise_file_limit
from .properties import DEFAULT, with_source


class Server(Protocol):
    """A server; `address` is host:port once it has started."""

    access: Access

    @property
    def address(self) -> str: ...  # noqa: D102

    async def start(self) -> None: ...  # noqa: D102

    async def stop(self) -> None: ...  # noqa: D102


C = TypeVar("C", bound=ServerConfig)


@dataclass(frozen=True, slots=True)
class Program(Generic[C]):
    """A server program.

    Attributes:
        name: the command.
        help: its first line is the usage.
        important: the keys that -m prints.
        log_file: in the folder of logs.
        log: gets warnings and the boot line.
        configure: returns the configuration for the options, and warnings.
        make_server: returns the server, which does not listen yet.
        boot_line: returns what tells people and scripts that it has started.
    """

    name: str
    help: str
    important: Sequence[str]
    log_file: str
    log: logging.Logger
    configure: Callable[[Namespace], tuple[C, list[str]]]
    make_server: Callable[[C], Server]
    boot_line: Callable[[C, str], str]

    def parser(self) -> DaemonParser:
        """Return a parser of the options that all servers have."""
        return DaemonParser(self.name, self.help.partition("\n")[0])

    def run(self, arguments: Sequence[str] | None, parser: DaemonParser | None = None) -> int:
        """Run a server until SIGTERM or SIGINT; return the exit code, 0 stopped or 1 failed.

        Wrong options end the process with 2.
        """
        set_output_encoding()
        reporter = Reporter(self.name, self.log)
        if not reporter.check_assertions():
            return 1
        words = sys.argv[1:] if arguments is None else arguments
        options, ignored = (parser or self.parser()).read(words)
        if options.help or options.version:
            sys.stdout.write(self.help if options.help else f"ledgermq {__version__}\n")
            return 0
        try:
            java = apply_java_opt(os.environ)
            config, warnings = self.configure(options)
            warnings += java + ignored
            if options.print_all or options.print_important:
                reporter.warn(warnings, logged=False)
                self._print_items(config, important_only=not options.print_all)
                return 0
            start_log(self.log_file, warnings)
            raise_file_limit()
            reporter.warn(warnings)
            server = self.make_server(config)
            reporter.warn(server.access.warnings(config.host, config.port))
            metrics_port = config.metrics_prom_exporter_port
            if config.acl_enable and metrics_port and not is_loopback(config.host):
                reporter.warn([open_to_all(metrics_port)])
            wait_for_closing_ports([(config.host, config.port)], reporter.warn)
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                runner.run(self._serve(server, config))
        except CallerError as e:
            return reporter.fail(str(e))
        return 0

    def _print_items(self, config: C, *, important_only: bool) -> None:
        for key, value in config.items().items():
            if not important_only or key in self.important:
                source = config.sources.get(key, DEFAULT)
                sys.stdout.write(f"{with_source(key, value, source)}\n")

    async def _serve(self, server: Server, config: C) -> None:
        stopping = stop_signal()
        await server.start()
        line = self.boot_line(config, server.address)
        sys.stdout.write(f"{line}\n")
        sys.stdout.flush()
        self.log.info("%s", line)
        await stopping.wait()
        await server.stop()
