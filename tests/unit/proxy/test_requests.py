"""The cache of parsed receives changes no result."""

from hypothesis import given
from hypothesis import strategies as st

from ledgermq.proxy import requests
from ledgermq.proxy.schema import pb
from ledgermq.proxy.status import Rejection
from tests.support.fuzz import scaled

UUID = "0b5d9a5e-6c0e-4b0c-9d6f-1f6d4d3c2b1a"
# A field that ends as if it were an attempt id.
DISGUISED = "B$" + UUID
TEXT = st.sampled_from(["", "a", UUID, UUID.upper(), DISGUISED, "é" * 18, "x" * 1100])


def outcome(read, data):
    try:
        return read(data)
    except Rejection as e:
        return e.code


@scaled(200)
@given(TEXT, TEXT, TEXT, st.integers(0, 3))
def test_a_receive_is_read_as_without_the_cache(group, expression, attempt_id, cut):
    request = pb.ReceiveMessageRequest(
        group={"name": group}, filter_expression={"expression": expression}, attempt_id=attempt_id
    )
    data = request.SerializeToString()[cut:]
    assert outcome(requests.read_receive, data) == outcome(requests._parse_receive, data)
