"""Each kind of configuration file is UTF-8, except for its comments."""

import re

import pytest

from ledgermq.base.errors import CallerError
from ledgermq.dashboard.users import Users
from ledgermq.namesrv import config as name_server
from ledgermq.process.property_file import store_changes
from ledgermq.proxy import config as proxy
from ledgermq.remoting.acl.yaml_file import read_yaml

# The second byte of the last character in GBK is a backslash.
COMMENTS = ["注释 誠".encode("gbk"), "café à".encode("latin-1")]


def of_name_server(path):
    return name_server.read_config(path, env={}).config.kv_config_path.removeprefix("/")


def of_proxy(path):
    return proxy.read_config(path, env={}, overrides={}).config.rocketmq_cluster_name


@pytest.fixture(
    params=[
        pytest.param(("# NOTE\nkvConfigPath=/VALUE\n", of_name_server), id="properties"),
        pytest.param(('{ // NOTE\n"rocketMQClusterName": "VALUE"}\n', of_proxy), id="JSON"),
        pytest.param(("# NOTE\na: 'VALUE' # NOTE\n", lambda p: read_yaml(p)["a"]), id="YAML"),
        pytest.param(("# NOTE\nli = view:VALUE\n", lambda p: Users(p).stored("li")), id="users"),
    ]
)
def kind(request):
    """The text of a file, and the function that reads its value."""
    return request.param


@pytest.mark.parametrize("comment", COMMENTS)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_comment_may_have_another_encoding(tmp_path, kind, comment, encoding, end):
    text, read = kind
    data = text.replace("VALUE", "订单\ufffd").replace("\n", end).encode(encoding)
    (tmp_path / "f").write_bytes(data.replace(b"NOTE", comment))
    assert read(tmp_path / "f") == "订单\ufffd"


@pytest.mark.parametrize(
    ("value", "encoding", "line"),
    [
        ("订单", "gbk", "2"),
        ("誠", "gbk", "2"),
        ("café", "latin-1", "2"),
        ("a", "utf-16", "1"),
        ("a", "utf-16-be", "1"),
        ("a", "utf-16-le", "[12]"),  # the first line can be a valid comment
    ],
)
def test_a_value_in_another_encoding_is_refused(tmp_path, kind, value, encoding, line):
    (text, read), file = kind, tmp_path / "f"
    file.write_bytes(text.replace("VALUE", value).encode(encoding))
    with pytest.raises(CallerError, match=rf"^{re.escape(str(file))}:{line}: .* file as UTF-8$"):
        read(file)


@pytest.mark.parametrize("end", [b"\n", b"\r\n"])
async def test_a_rewrite_keeps_the_bytes_of_comments(tmp_path, end):
    file, comments = tmp_path / "f", b"".join(b"# " + comment + end for comment in COMMENTS)
    file.write_bytes(comments + b"a=1" + end)
    await store_changes(file, {"a": "订单"})
    changed = comments + "a=订单".encode() + end
    assert file.read_bytes() == changed
    Users(file).add("li", "a long password", "view")
    assert file.read_bytes().startswith(changed + b"li=view:")


async def test_a_file_in_another_encoding_is_not_rewritten(tmp_path):
    """It may have been saved again since the start."""
    file, data = tmp_path / "f", "a=1\n".encode("utf-16")
    file.write_bytes(data)
    with pytest.raises(CallerError, match="f:1: this line is not UTF-8"):
        await store_changes(file, {"a": "2"})
    with pytest.raises(CallerError, match="f:1: this line is not UTF-8"):
        Users(file).add("li", "a long password", "view")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [data]
