import pytest

from tests.drill.containers.engine import running_engine


@pytest.fixture
def engine(tmp_path):
    with running_engine(tmp_path) as running:
        yield running
