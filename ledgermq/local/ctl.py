"""The commands `namesrv-ctl.sh` and `broker-ctl.sh`: one process for each folder.

Data, logs, nohup.out, the pid file and the file with the arguments are in the current folder, as in
RocketMQ's guides.
"""

import logging
import os
import re
import shlex
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ledgermq.base.net.addresses import split_name_servers
from ledgermq.remoting.acl.access import Access
from ledgermq.tooling import processes
from ledgermq.tooling.errors import CommandError
from ledgermq.tooling.servers import NameServer

from .errors import NotRunningError, TrialError, WrongArgumentError

# A closed connection can occupy the port for up to a minute; the start waits for it.
START_TIMEOUT_S = 120.0
_PAUSE_S = 0.05
_SHOWN_LINES = 12
_INTERRUPTED = 130
_EXIT_CODES = (
    "Exit codes: 0 done (status: running), 1 failed, 2 wrong argument, 3 no usable Python, 5 not"
    " running."
)


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of process: `boot` finds its address and name servers in its output."""

    name: str
    title: str
    boot: re.Pattern[str]
    usage: str


BROKER = Kind(
    "broker",
    "broker",
    re.compile(
        r"^The broker\[.*, ([^,]*)\] boot success\. \S+(?: and name server is (.*))?$", re.MULTILINE
    ),
    f"""usage: broker-ctl.sh start | stop | restart | status

  start [ARGUMENT]...    start a broker here and wait until it is up. Arguments are passed to
                         mqbroker, e.g.
                         -n "192.168.0.11:9876;192.168.0.12:9876" -c broker-a.properties;
                         default: those of the last start here, at first -n $NAMESRV_ADDR or
                         -n localhost:9876
  stop                   stop the broker (SIGTERM) and wait until it has ended
  restart [ARGUMENT]...  stop and start
  status                 show pid, address and registration

"Here" is the current folder. It contains store/, logs/, nohup.out and broker.pid, so use a separate
folder for each broker. Brokers of other folders are not affected; mqshutdown stops them all.

{_EXIT_CODES}""",
)
NAME_SERVER = Kind(
    "namesrv",
    "name server",
    re.compile(r"^The Name Server boot success.*address (.*)()$", re.MULTILINE),
    f"""usage: namesrv-ctl.sh start | stop | restart | status

  start [ARGUMENT]...    start a name server here and wait until it is up. Arguments are passed to
                         mqnamesrv, e.g. -c namesrv.conf; default: those of the last start here
  stop                   stop the name server (SIGTERM) and wait until it has ended
  restart [ARGUMENT]...  stop and start
  status                 show pid and port

"Here" is the current folder. It contains namesrv/, logs/, nohup.out and namesrv.pid. Name servers
of other folders are not affected; mqshutdown stops them all.

{_EXIT_CODES}""",
)


class Folder:
    """The process of the current folder."""

    def __init__(self, kind: Kind) -> None:
        self._kind = kind
        self._folder = Path.cwd()
        self._pid_file = self._folder / f"{kind.name}.pid"
        self._args_file = self._folder / f"{kind.name}.args"
        self._out = self._folder / "nohup.out"

    def _pid(self) -> int | None:
        """Return the pid, None unless this folder's process runs.

        The pid in the file can belong to another program, or to the process of another folder from
        which this one was copied.
        """
        pid = processes.read_pid(self._pid_file)
        ours = pid and processes.is_module(pid, f"ledgermq.{self._kind.name}")
        return pid if pid and ours and processes.runs_in(pid, self._folder) else None

    def _printed(self, from_byte: int = 0) -> str:
        try:
            return self._out.read_bytes()[from_byte:].decode(errors="replace")
        except OSError:
            return ""

    def start(self, arguments: Sequence[str]) -> None:
        """Start the process and wait until it is up; its default arguments are the last ones."""
        if self._pid():
            _say("It is already running.")
            return self.status()
        last = self._args_file.read_text() if self._args_file.exists() else ""
        if not arguments and last:
            arguments = last.splitlines()
            _say(f"With the arguments of the last start: {shlex.join(arguments)}")
        elif not arguments and self._kind is BROKER:
            arguments = ["-n", os.environ.get("NAMESRV_ADDR") or "localhost:9876"]
        env = dict(os.environ)
        if "-Duser.home=" not in env.get("JAVA_OPT", ""):
            env |= {"HOME": str(self._folder), "LEDGERMQ_USER_HOME": str(self._folder)}
        command = [sys.executable, "-P", "-m", f"ledgermq.{self._kind.name}", *arguments]
        try:
            self._pid_file.unlink(missing_ok=True)
            self._args_file.write_text("".join(f"{word}\n" for word in arguments))
            before = self._out.stat().st_size if self._out.exists() else 0
            self._wait_for_boot(processes.start(command, self._out, self._pid_file, env), before)
        except OSError as e:
            raise TrialError(
                f"Cannot write in {self._folder}. Start it in a folder that you own."
            ) from e
        except BaseException:
            with processes.interrupts_held():
                if pid := processes.read_pid(self._pid_file):
                    self._end(pid)
                # Wrong arguments are not used again.
                self._args_file.write_text(last) if last else self._args_file.unlink()
            raise
        return self.status()

    def _wait_for_boot(self, pid: int, before: int) -> None:
        end = time.monotonic() + START_TIMEOUT_S
        while not self._kind.boot.search(self._printed(before)):
            if processes.has_ended(pid):
                last = self._printed(before).splitlines()[-_SHOWN_LINES:]
                raise TrialError(
                    "\n".join(
                        [f"The {self._kind.title} ended during the start. Its last output:", *last]
                    )
                )
            if time.monotonic() >= end:
                raise TrialError(
                    f"The {self._kind.title} did not start within {START_TIMEOUT_S:.0f} s."
                    f" See {self._out}"
                )
            time.sleep(_PAUSE_S)

    def _end(self, pid: int) -> None:
        # The file with the arguments is kept: restart needs it.
        processes.end_all({f"the {self._kind.title}": pid})
        self._pid_file.unlink(missing_ok=True)

    def stop(self) -> None:
        """Stop the process and wait until it has ended."""
        if pid := self._pid():
            self._end(pid)
            _say(f"Stopped the {self._kind.title} of this folder, pid {pid}.")
        else:
            self._pid_file.unlink(missing_ok=True)
            _say(f"No {self._kind.title} of this folder runs.")

    def restart(self, arguments: Sequence[str]) -> None:
        """Stop and start."""
        self.stop()
        self.start(arguments)

    def status(self) -> None:
        """Print pid, address and registration.

        Raises:
            NotRunningError: the process does not run.
        """
        title, pid = self._kind.title, self._pid()
        if pid is None:
            raise NotRunningError(f"No {title} of this folder runs.")
        booted = self._kind.boot.findall(self._printed())
        if not booted:
            _say(
                f"The {title} of this folder runs: pid {pid}. Its address is unknown: nohup.out is"
                " missing."
            )
            return
        address, servers = booted[-1]
        registered = _registrations(address, servers) if self._kind is BROKER else ""
        _say(f"The {title} of this folder runs: pid {pid}, {address}{registered}")


def _registrations(address: str, servers: str) -> str:
    """Describe what each name server knows about a broker."""
    if not servers:
        return ", no name server known: set one with -n"
    shown = ""
    for server in split_name_servers(servers):
        name_server = NameServer(server, keys=Access.read(None, enabled=False).rules.any_account)
        groups = name_server.groups()
        name_server.close()
        ids = [i for group in (groups or {}).values() for i, a in group.items() if a == address]
        found = f"registered as {ids[0]}" if ids else "not registered"
        shown += f", {found if groups is not None else 'no answer'} with {server}"
    return shown


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _run(kind: Kind, command: str, arguments: Sequence[str]) -> None:
    if command in {"help", "-h", "--help"}:
        return _say(kind.usage)
    if command not in {"start", "restart", "stop", "status"}:
        raise WrongArgumentError(kind.usage)
    folder = Folder(kind)
    if command in {"start", "restart"}:
        run = folder.start if command == "start" else folder.restart
        return run(arguments)
    if arguments:
        raise WrongArgumentError(
            f"{kind.usage}\n\nstop and status take no arguments, not '{' '.join(arguments)}'."
        )
    return folder.stop() if command == "stop" else folder.status()


def main() -> None:
    """Run `broker-ctl.sh` or `namesrv-ctl.sh`: the first argument is the kind."""
    logging.basicConfig(format="%(message)s")
    processes.end_by_interrupt()
    kind = BROKER if sys.argv[1] == BROKER.name else NAME_SERVER
    try:
        _run(kind, "".join(sys.argv[2:3]), sys.argv[3:])
    except NotRunningError as e:
        _say(str(e))
        sys.exit(e.exit_code)
    except CommandError as e:
        sys.stderr.write(f"{e}\n")
        sys.exit(e.exit_code)
    except KeyboardInterrupt:
        sys.stderr.write(f"\nInterrupted: the {kind.title} was stopped again.\n")
        sys.exit(_INTERRUPTED)


if __name__ == "__main__":
    main()
