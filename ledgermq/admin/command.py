"""The part that all subcommands share: the options -n, --json and -h, and error reporting."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import wraps
from typing import TYPE_CHECKING, Any, NoReturn

import click

from ledgermq.base.errors import LedgerMQError, PeerError
from ledgermq.base.net.addresses import (
    ADDRESS_SERVER_DOMAIN,
    URL_SCHEMES,
    address_server_of,
    address_server_url,
)
from ledgermq.base.tasks import gather
from ledgermq.client.admin.session import DEFAULT_TIMEOUT_MS, Session
from ledgermq.client.arguments import DEFAULT_ADDRESS, name_servers
from ledgermq.client.errors import AdminError, ClientError
from ledgermq.client.profile import PROFILE_VARIABLE
from ledgermq.client.sources import Sources
from ledgermq.process.event_loop import PlainLoop
from ledgermq.process.printable import printable

from .duration import Duration
from .output import on_terminal, print_line, warn

if TYPE_CHECKING:
    from ledgermq.client.admin.admin import Admin
    from ledgermq.client.admin.previews import Effects


class Command(click.Command):
    """A click command with examples at the end of its help."""

    def __init__(self, *args: Any, examples: str = "", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept long option names as upstream does: `-topic T`, and the beginning of a name."""
        options = [p for p in self.get_params(ctx) if isinstance(p, click.Option)]
        names = {name for option in options for name in option.opts}
        before_value = {name for o in options if not o.is_flag for name in o.opts}
        words: list[str] = []
        for word in args:
            is_value = bool(words) and words[-1] in before_value
            words.append(word if is_value else _full_name(word, names))
        return super().parse_args(ctx, words)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Append the examples without rewrapping their lines."""
        super().format_epilog(ctx, formatter)
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples.strip().splitlines():
                    formatter.write(f"  {line.strip()}\n")


def _full_name(word: str, names: set[str]) -> str:
    """The option that a word means, with its value if it has one; another word is returned."""
    if f"-{word}" in names:
        return f"-{word}"
    name, equals, value = word.partition("=")
    longer = [known for known in names if known.startswith(name)] if name[2:] else []
    is_short = not name.startswith("--") or name in names or len(longer) != 1
    return word if is_short else f"{longer[0]}{equals}{value}"


@dataclass(frozen=True, slots=True)
class CommonOptions:
    """The options that every subcommand has besides its own.

    Attributes:
        question: what `preview` asks; empty if nobody is to be asked.
    """

    name_servers: list[str]
    as_json: bool
    question: str = ""

    def session(self, timeout_ms: int = DEFAULT_TIMEOUT_MS) -> Session:
        """Return a session with the given name servers."""
        return Session(self.name_servers, timeout_ms, Sources().credentials())

    def progress(self, *lines: str) -> None:
        """Print lines, unless stdout is for JSON."""
        if not self.as_json:
            print_line(*lines)

    async def preview(self, *changes: Effects) -> None:
        """Say on stderr what changes are about to do, each effect once; then ask the question."""
        from ledgermq.client.admin.previews import preview  # noqa: PLC0415 (few commands need it)

        found = await gather(*map(preview, changes))
        for effect in dict.fromkeys(effect for effects in found for effect in effects):
            warn(str(effect))
        if self.question:
            ask(self.question)

    def admin(self) -> Admin:
        """Return the client's `Admin` with the given name servers."""
        from ledgermq.client.admin.admin import Admin  # noqa: PLC0415 (most commands do not need it)

        return Admin(";".join(self.name_servers))


def ask(question: str) -> None:
    """Ask on the terminal; "no" or Ctrl-C ends the command."""
    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            # The handler of asyncio only cancels the task, which would wait for the answer first.
            handler = signal.signal(signal.SIGINT, signal.default_int_handler)
            stack.callback(signal.signal, signal.SIGINT, handler)
        click.confirm(printable(question), abort=True, err=True)


Body = Callable[..., Coroutine[Any, Any, None]]
JSON_OPTION = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def subcommand(
    name: str,
    *,
    help_text: str,
    examples: str,
    modifies: bool = False,
    question: str = "",
    previews: bool = False,
) -> Callable[[Body], click.Command]:
    """Turn an async function `(common: CommonOptions, **options)` into a click command.

    Commands that only read can repeat with --watch. A command that destroys something has a
    `question`, in which {name} is the value of an option: it is asked on a terminal, without --yes.
    If it `previews`, it must call `common.preview`, which asks after it has shown the effects.

    Words that belong to no option, as in `topicList -c DefaultCluster`, are ignored with a warning,
    because upstream ignores them. A command that modifies the cluster (`modifies`) refuses them:
    `-p hello world` would send only half of the text.
    """

    def decorate(function: Body) -> click.Command:
        @wraps(function)
        def run(*, yes: bool = False, **options: Any) -> None:
            if options.get("broker_addr") is not None and "cluster" in options:
                options["cluster"] = None  # upstream reads -c only without -b
            asked = (
                _filled(question, options) if question and not yes and sys.stdin.isatty() else ""
            )
            if asked and not previews:
                ask(asked)
            _run(function, asked if previews else "", **options)

        for option in _shared_options(modifies=modifies, asks=bool(question)):
            run = option(run)
        settings = {"allow_extra_args": not modifies}
        return click.command(
            name, cls=Command, help=help_text, examples=examples, context_settings=settings
        )(run)

    return decorate


def _shared_options(*, modifies: bool, asks: bool) -> Iterator[Callable[[Any], Any]]:
    yield click.option(
        "-n",
        "--namesrvAddr",
        "namesrv_addr",
        default="",
        metavar="HOST:PORT",
        help="Name servers, joined by ';', or the http:// URL of an address server."
        f" Default: $NAMESRV_ADDR, else those of ${PROFILE_VARIABLE}, else {DEFAULT_ADDRESS}.",
    )
    yield JSON_OPTION
    if asks:
        yield click.option("--yes", is_flag=True, help="Do not ask.")
    if not modifies:
        yield click.option(
            "--watch",
            "watch_s",
            type=Duration(0.1),
            help="Repeat until Ctrl-C.",
        )


@contextmanager
def reported_errors() -> Iterator[None]:
    """End the command with an error raised inside; see `fail`."""
    try:
        yield
    except UnicodeEncodeError as e:
        data = os.fsencode(e.object[e.start : e.end])
        fail(AdminError(f"{data!r} is not valid UTF-8", "Set the terminal to UTF-8."))
    except LedgerMQError as e:
        fail(e)


def fail(error: LedgerMQError) -> NoReturn:
    """End the command with the error's text on stderr and exit code 1."""
    if isinstance(error, PeerError):
        error = AdminError(str(error), "The server refused the request; see its log for details.")
    lines = (error.problem, error.next_step) if isinstance(error, ClientError) else (str(error),)
    raise click.ClickException("\n  ".join(map(printable, lines))) from error


def _filled(question: str, options: dict[str, Any]) -> str:
    texts = {
        name: ", ".join(value) if isinstance(value, tuple) else str(value)
        for name, value in options.items()
    }
    return question.format(**texts)


def find_name_servers(text: str) -> list[str]:
    """Return the name servers in -n, else those of the `Sources`, or those of an address server.

    The option and the `Sources` may also give the URL of an address server in place of a list. An
    address server that JAVA_OPT names takes precedence over the name servers of the profile.
    """
    place, has_domain = "-n or NAMESRV_ADDR", ADDRESS_SERVER_DOMAIN in os.environ
    if not text:
        text, place, _ = (Sources.without_profile() if has_domain else Sources()).name_servers()
    if not text.startswith(URL_SCHEMES) and (text or not has_domain):
        return name_servers(text or DEFAULT_ADDRESS, place)
    from ledgermq.base.net.address_server import fetch  # noqa: PLC0415 (slow, rarely needed)

    try:
        url = address_server_url(text) if text else address_server_of(os.environ)
        return asyncio.run(fetch(url, DEFAULT_TIMEOUT_MS / 1000))
    except ValueError as e:
        problem, _, next_step = str(e).rpartition(". ")
        raise AdminError(f"the address server {problem}", next_step) from e
    except OSError as e:
        raise AdminError(
            f"no name servers from {e}", "Correct the URL, or give -n host:port"
        ) from e


def _run(
    function: Body,
    question: str,
    /,
    *,
    namesrv_addr: str,
    as_json: bool,
    watch_s: float | None = None,
    **options: Any,
) -> None:
    context = click.get_current_context()
    for word in context.args:
        warn(f"{word!r} belongs to no option of {context.info_name} and has no effect")
    with reported_errors(), asyncio.Runner(loop_factory=PlainLoop) as runner:
        common = CommonOptions(find_name_servers(namesrv_addr), as_json, question)
        if watch_s is None:
            runner.run(function(common, **options))
        else:
            with suppress(KeyboardInterrupt):
                runner.run(_repeat(function, common, options, watch_s))


async def _repeat(
    function: Body, common: CommonOptions, options: dict[str, Any], interval_s: float
) -> None:
    while True:
        if on_terminal():
            click.clear()
        await function(common, **options)
        await asyncio.sleep(interval_s)
