"""The shipped alerts, with the labels that the processes export."""

import json
import shutil
import subprocess

import pytest
from prometheus_client import REGISTRY

from ledgermq import OutboxSender, testing
from ledgermq.client.outbox import metric
from tests.support.cluster import ROOT

from .conftest import send


def exported():
    samples = REGISTRY.restricted_registry([metric.NAME]).collect()
    return [sample.labels for family in samples for sample in family.samples]


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus's promtool")
async def test_a_silent_sender_raises_an_alert_and_a_quiet_writer_does_not(sqlite, group, tmp_path):
    def case(labels, values, *alerts):
        names = ",".join(f'{k}="{v}"' for k, v in (labels | {"job": "shop"}).items())
        firing = 'count by (alertname) (ALERTS{alertname=~"LedgermqOutbox.*",alertstate="firing"})'
        samples = [{"labels": f'{{alertname="LedgermqOutbox{a}"}}', "value": 1} for a in alerts]
        return {
            "interval": "1m",
            "input_series": [{"series": f"{metric.NAME}{{{names}}}", "values": values}],
            "promql_expr_test": [{"expr": firing, "eval_time": "6m", "exp_samples": samples}],
        }

    send(sqlite, "x")
    [writer] = exported()
    metric._ages.clear()
    await testing.drain_outbox(OutboxSender("shop", sqlite.engine, group.names))
    [sender] = exported()
    cases = [
        case(sender, "0x6"),
        case(sender, "0 0 stale", "Unwatched"),
        case(writer, "0 0 stale"),
        *(case(labels, "0+60x6", "Behind") for labels in (sender, writer)),
    ]
    rules, path = ROOT / "deploy/prometheus/alerts.yml", tmp_path / "alerts.yml"
    path.write_text(json.dumps({"rule_files": [str(rules)], "tests": cases}))
    subprocess.run(["promtool", "test", "rules", path], check=True, timeout=60)  # noqa: ASYNC221
