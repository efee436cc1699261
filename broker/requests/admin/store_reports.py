"""What a node reports about its store, for `mqadmin doctor` (77032, 77033)."""

from contextlib import suppress

from ledgermq.base.errors import LedgerMQError
from ledgermq.broker.lost_log import REPORTED_MS
from ledgermq.broker.requests.context import RequestContext
from ledgermq.broker.requests.serving import serves
from ledgermq.broker.retention.room.limits import bytes_text
from ledgermq.remoting.bodies.store_reports import StoreKind, StoreReports
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection


@serves(RequestCode.GET_STORE_REPORTS)
async def store_reports(
    broker: RequestContext, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The present reports of this node."""
    engine = broker.engine
    found = {
        StoreKind.FAILED_APPEND: engine.gauge.status.failed_append,
        StoreKind.UNFREED_SPACE: engine.gauge.status.futile_removal,
        **engine.lost_records(),
    }
    with suppress(OSError):  # an operator is removing them
        sizes = (f"{path} ({bytes_text(size)})" for path, size in engine.aside_folders().items())
        found[StoreKind.ASIDE_FILES] = ", ".join(sizes)
    if loss := broker.registrar.lost_log.recent:
        found[StoreKind.KNOWN_LOST_LOG if loss.is_known else StoreKind.LOST_LOG] = str(loss)
    if not broker.config.sync_flush:
        found[StoreKind.ASYNC_FLUSH] = broker.config.sources.get("flush_disk_type", "its file")
    if engine.lost_unflushed:
        found[StoreKind.POWER_LOSS] = _ago(broker, broker.stats.boot_ms)
    if broker.config.in_group and broker.node.ready and not engine.begin_pos:
        with suppress(LedgerMQError, OSError):  # reported when messages are read from there
            found[StoreKind.NEW_GROUP] = _ago(broker, await engine.first_store_ms() or 0)
    body = StoreReports(reports={kind.value: text for kind, text in found.items() if text})
    return response(ResponseCode.SUCCESS, body=body.encode())


def _ago(broker: RequestContext, at_ms: int) -> str:
    """Describe a time of the last hour; "" for an earlier one."""
    age_ms = max(broker.engine.wall_ms() - at_ms, 0)
    return f"{age_ms // 60_000} min ago" if age_ms < REPORTED_MS else ""


@serves(RequestCode.CONFIRM_LOSS)
async def confirm_loss(
    broker: RequestContext, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """Turn the finding of a log that went back into a note; without one, do nothing."""
    await broker.registrar.lost_log.confirm()
    return response(ResponseCode.SUCCESS)
