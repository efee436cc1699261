import pytest

from tests.unit.dledger.library.test_wording import OF_A_BROKER


@pytest.fixture(autouse=True)
def _no_log_line_names_a_brokers_setting(caplog):
    caplog.set_level("INFO", "ledgermq")
    yield
    lines = [record.getMessage() for record in caplog.get_records("call")]
    assert [line for line in lines if OF_A_BROKER.search(line)] == []
