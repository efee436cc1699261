"""A pytest plugin that lets every event loop of asyncio start tasks eagerly: the job `eager`."""

import asyncio
from collections.abc import Iterator

import pytest


@pytest.fixture(autouse=True, scope="session")
def eager_tasks() -> Iterator[None]:
    """Set the factory of each new loop; that includes the loops of blocking clients."""
    create = asyncio.BaseEventLoop.__init__

    def create_eager(loop: asyncio.BaseEventLoop) -> None:
        create(loop)
        loop.set_task_factory(asyncio.eager_task_factory)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.BaseEventLoop, "__init__", create_eager)
        yield
