"""A pytest plugin with which each worker of xdist begins its collection at another file.

Every worker imports every test. In a fresh clone they would all compile the same file at the same
time; this way each finds most files compiled by the others.
"""

from collections.abc import Generator

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Rotate the entries of each folder by the worker's share."""
    report = yield
    worker = getattr(collector.config, "workerinput", None)
    if worker and isinstance(collector, pytest.Directory):
        share = int(worker["workerid"].removeprefix("gw")) / worker["workercount"]
        first = int(len(report.result) * share)
        report.result = report.result[first:] + report.result[:first]
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    """Put the tests into the same order in all workers, before other plugins reorder them."""
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: item.path)
    yield
