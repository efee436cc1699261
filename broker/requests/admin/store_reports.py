"""What a node reports about its store, for `mqadmin doctor` (77032)."""

from ledgermq.broker.log.engine import Engine
from ledgermq.broker.requests.serving import serves
from ledgermq.remoting.bodies.store_reports import StoreKind, StoreReports
from ledgermq.remoting.codes import RequestCode, ResponseCode
from ledgermq.remoting.command import RemotingCommand, response
from ledgermq.remoting.connection import Connection


@serves(RequestCode.GET_STORE_REPORTS)
def store_reports(
    engine: Engine, _connection: Connection, _command: RemotingCommand
) -> RemotingCommand:
    """The present reports of this node."""
    found = {
        StoreKind.FAILED_APPEND: engine.gauge.failed_append,
        StoreKind.UNFREED_SPACE: engine.gauge.futile_removal,
    }
    body = StoreReports(reports={kind.value: text for kind, text in found.items() if text})
    return response(ResponseCode.SUCCESS, body=body.encode())
