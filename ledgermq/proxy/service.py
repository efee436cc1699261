"""Dispatches gRPC calls: authenticates the client, checks its permissions, starts the handler."""

from functools import partial
from time import perf_counter
from typing import Final

from ledgermq.base.clock import mono_ms
from ledgermq.base.logger import get_logger

from .accounts import Accounts
from .calls.batch_responder import BatchResponder
from .calls.responder import Responder
from .calls.table import METHODS, TELEMETRY_PATH, Method, StartBatch
from .calls.telemetry import telemetry
from .clients.traits import traits_of
from .context import MARGIN_MS, Caller, Endpoint
from .http2.call import Batch, BatchHandlers, Call, GrpcError, GrpcStatus
from .metrics import CallCounts
from .schema import pb
from .status import Code, Rejection, set_error

log = get_logger(__name__)

# The timeout of a call without a deadline.
_DEFAULT_TIMEOUT_MS: Final = 30_000


class Service:
    """RocketMQ's gRPC service.

    Attributes:
        batch_handlers: the handlers of the methods that have a batched path.
    """

    def __init__(self, endpoint: Endpoint, accounts: Accounts, counts: CallCounts) -> None:
        self._endpoint = endpoint
        self._accounts = accounts
        self._counts = counts
        self.batch_handlers: BatchHandlers = {
            path: partial(self._serve_batch, method, method.start_batch)
            for path, method in METHODS.items()
            if method.start_batch
        }

    def serve(self, call: Call) -> None:
        """Handle a new call; see `Serve`."""
        if method := METHODS.get(call.path):
            call.is_long_lived = method.is_long_poll
            call.on_request(partial(self._start, method, call))
        elif call.path == TELEMETRY_PATH:
            call.is_long_lived = True
            call.run(partial(self._telemetry, call))
        else:
            raise GrpcError(GrpcStatus.UNIMPLEMENTED, f"{call.path} is not implemented")

    def _start(self, method: Method, call: Call, data: bytes) -> None:
        responder = Responder(call, method.name, method.response, self._counts, perf_counter())
        call.on_cancel = responder.cancel
        if self._accounts.is_ready_for(call.headers):
            self._dispatch(method, responder, data)
        else:
            responder.run(partial(self._load_user, method, responder, data))

    async def _load_user(self, method: Method, responder: Responder, data: bytes) -> None:
        await self._accounts.load(responder.call.headers)
        self._dispatch(method, responder, data)

    def _dispatch(self, method: Method, responder: Responder, data: bytes) -> None:
        call = responder.call
        try:
            caller = self._identify(call)
            request = method.read(data, self._endpoint.config)
            needs = method.needs(request)
            self._accounts.check(caller.keys, call.remote, needs)
            if method.is_long_poll:
                responder.on_end = self._accounts.watch(call, needs, responder.interrupt)
            method.start(caller, request, responder)
        except Exception as e:  # noqa: BLE001 (`fail` logs it)
            responder.fail(e)

    def _serve_batch(self, method: Method, start: StartBatch, batch: Batch) -> None:
        """Offer a batch to the batched path; each call that it leaves gets the usual handler."""
        accounts, started = self._accounts, 0
        try:
            if accounts.is_ready_for(batch.headers):
                caller, counts = self._identify(batch), self._counts
                responder = BatchResponder(
                    batch, method.name, method.response, counts, perf_counter()
                )
                started = start(
                    caller, responder, partial(accounts.check, caller.keys, batch.remote)
                )
        except Rejection:
            pass  # the usual handler reports it
        for at in range(started, len(batch.requests)):
            batch.start(at)

    async def _telemetry(self, call: Call) -> None:
        try:
            await self._accounts.load(call.headers)
            with self._accounts.watching(call):
                await telemetry(self._identify(call), call, self._accounts)
        except Rejection as e:
            log.info("Telemetry of %s rejected: %s", call.remote, e)
            command = pb.TelemetryCommand()
            set_error(command.status, e)
            call.send(command.SerializeToString())
        call.finish()

    def _identify(self, call: Call | Batch) -> Caller:
        headers = call.headers
        keys = self._accounts.identify(headers, call.remote)
        client_id = headers.get("x-mq-client-id")
        if not client_id:
            raise Rejection(Code.CLIENT_ID_REQUIRED, "the header x-mq-client-id is missing")
        deadline_ms = call.deadline_ms or mono_ms() + _DEFAULT_TIMEOUT_MS
        traits = traits_of(headers.get("x-mq-language", ""), headers.get("x-mq-client-version", ""))
        return Caller(self._endpoint, client_id, traits, keys, deadline_ms - MARGIN_MS, call.remote)
