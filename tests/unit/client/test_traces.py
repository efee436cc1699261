"""What clients report about a message."""

from ledgermq.client.admin.traces import Report, read_reports
from ledgermq.remoting.message import MessageExt

SENT = ["Pub", "1000", "region", "shop", "Orders", "ID", "tag", "key", "host", "5", "12", "0", "X"]
CONSUMED = ["SubAfter", "request", "ID", "7", "false", "key", "0", "2000", "stock"]


def message(body: str) -> MessageExt:
    values = dict.fromkeys(MessageExt.__annotations__, 0)
    return MessageExt(**values | {"body": body.encode(), "born_host": "10.0.0.7:50000"})


def test_reports_of_one_message() -> None:
    others = [[*SENT[:5], "OTHER", *SENT[6:], "true"], ["Pub", "1"], [""]]
    records = [[*SENT, "true"], *others, CONSUMED]
    body = "\x02".join("\x01".join(record) for record in records)
    assert list(read_reports(message(body), "ID")) == [
        Report(True, "shop", "10.0.0.7", 1000, 12, True),
        Report(False, "stock", "10.0.0.7", 2000, 7, False),
    ]
