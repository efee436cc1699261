"""Answers gRPC calls: checks who sends them, finds their function, reports their outcome."""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from ledgermq.client.errors import ClientError
from ledgermq.client.routing.instance import Identity
from ledgermq.remoting.clock import mono_ms
from ledgermq.remoting.logger import get_logger

from .accounts import Accounts
from .calls.table import CALLS, Row
from .calls.telemetry import telemetry
from .context import Caller, Endpoint
from .http2.call import Call, GrpcError, GrpcStatus
from .names import check_group_name, check_topic_name
from .requests import parse
from .schema import pb
from .status import Code, Rejection, rejection_of, set_error

log = get_logger(__name__)

_PREFIX: Final = "/apache.rocketmq.v2.MessagingService/"
_WAITING: Final = frozenset({"Telemetry", "ReceiveMessage"})
# For clients that name no time; the client itself gives up a bit later than we do.
_PATIENCE_MS: Final = 30_000
_MARGIN_MS: Final = 100
# As brokers know them; other names would make Java's brokers refuse the heartbeat.
_LANGUAGES: Final = frozenset({"JAVA", "CPP", "DOTNET", "PYTHON", "HTTP", "GO", "PHP", "RUST"})

# Notes the name of a call, its answers, and its duration in seconds.
Record = Callable[[str, Sequence[Any], float], None]


class Service:
    """Serves the calls of an endpoint; an instance is the `Serve` of its server."""

    def __init__(self, endpoint: Endpoint, accounts: Accounts, record: Record) -> None:
        self._endpoint = endpoint
        self._accounts = accounts
        self._record = record
        # Calls that only wait, and would hold up a stop.
        self._waiting: set[asyncio.Task[Any]] = set()
        self._is_stopping = False

    def stop(self) -> None:
        """End the calls that wait for messages or for the client's end."""
        self._is_stopping = True
        for task in self._waiting:
            task.cancel()

    async def __call__(self, call: Call) -> None:
        """Serve a call."""
        name = call.path.removeprefix(_PREFIX)
        if name not in _WAITING:
            await self._serve(name, call)
            return
        task = asyncio.current_task()
        assert task is not None
        self._waiting.add(task)
        try:
            await self._serve(name, call)
        except asyncio.CancelledError:
            if self._is_stopping:
                raise GrpcError(GrpcStatus.UNAVAILABLE, "this endpoint stops") from None
            raise
        finally:
            self._waiting.discard(task)

    async def _serve(self, name: str, call: Call) -> None:
        if name == "Telemetry":
            try:
                await telemetry(self._identify(call), call)
            except Rejection as e:
                log.info("Telemetry of %s refused: %s", call.remote, e)
                answer = pb.TelemetryCommand()
                set_error(answer.status, e)
                call.send(answer.SerializeToString())
            return
        row = CALLS.get(name)
        if row is None:
            raise GrpcError(GrpcStatus.UNIMPLEMENTED, f"{call.path} is not implemented")
        data = await call.receive()
        if data is None:
            raise GrpcError(GrpcStatus.INVALID_ARGUMENT, "the call has no request")
        begin_s = time.perf_counter()
        answers = await self._answer(row, call, data)
        self._record(name, answers, time.perf_counter() - begin_s)
        for answer in answers:
            call.send(answer.SerializeToString())
            await call.drain()

    def _identify(self, call: Call) -> Caller:
        keys = self._accounts.identify(call.headers, call.remote)
        client_id = call.headers.get("x-mq-client-id", "")
        if not client_id:
            raise Rejection(Code.CLIENT_ID_REQUIRED, "the header x-mq-client-id is missing")
        language = call.headers.get("x-mq-language", "")
        identity = Identity(client_id, language if language in _LANGUAGES else "OTHER")
        deadline_ms = call.deadline_ms or mono_ms() + _PATIENCE_MS
        return Caller(self._endpoint, identity, keys, deadline_ms - _MARGIN_MS)

    async def _answer(self, row: Row, call: Call, data: bytes) -> list[Any]:
        try:
            caller = self._identify(call)
            request = parse(getattr(pb, f"{row.name}Request"), data)
            needs = list(row.needs(request))
            for need in needs:
                (check_group_name if need.is_group else check_topic_name)(need.name)
            self._accounts.check(caller.keys, call.remote, needs)
            answer = await row.answer(caller, request)
        except UnicodeDecodeError as e:
            refusal = Rejection(Code.BAD_REQUEST, f"the request cannot be read: {e}")
        except (ClientError, Rejection) as e:
            refusal = rejection_of(e)
        except Exception as e:
            log.exception("%s of %s failed", row.name, call.remote)
            refusal = Rejection(Code.INTERNAL_SERVER_ERROR, f"an error in the endpoint: {e!r}")
        else:
            answers = answer if isinstance(answer, list) else [answer]
            if not answers[0].HasField("status"):
                answers[0].status.code = Code.OK
            return answers
        log.info("%s of %s refused: %s", row.name, call.remote, refusal)
        refused = getattr(pb, f"{row.name}Response")()
        set_error(refused.status, refusal)
        return [refused]
