"""The figures of the gRPC endpoint."""

from ledgermq.proxy.metrics import CallCounts, figures_of


def test_figures():
    counts = CallCounts()
    counts.record("SendMessage", 20000, 1, 0.5)
    counts.record("SendMessage", 20000, 1, 0.25)
    counts.record("SendMessage", 40402, 0, 0.25)
    counts.record("ReceiveMessage", 40401, 0, 20.0)
    counts.record("ReceiveMessage", 20000, 1, 1.0)

    figures = figures_of("h:8081", "RaftCluster", counts, ["JAVA", "GO", "JAVA"], 3)

    assert figures.common == {"cluster": "RaftCluster", "node_type": "proxy", "node_id": "h:8081"}
    found = {
        (metric.name.removeprefix("ledgermq_proxy_"), *labels.values()): value
        for metric in figures.metrics
        for labels, value in metric.samples
    }
    assert found == {
        ("rocketmq_proxy_up",): 1,
        ("clients", "GO"): 1,
        ("clients", "JAVA"): 2,
        ("connections",): 3,
        ("calls_total", "SendMessage", "20000"): 2,
        ("calls_total", "SendMessage", "40402"): 1,
        ("calls_total", "ReceiveMessage", "40401"): 1,
        ("calls_total", "ReceiveMessage", "20000"): 1,
        ("call_seconds_total", "SendMessage"): 1.0,
        ("call_seconds_total", "ReceiveMessage"): 21.0,
        ("messages_in_total",): 2,
        ("messages_out_total",): 1,
    }
