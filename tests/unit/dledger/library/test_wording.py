"""No text that the user of a `Node` can get names a setting or a command of the broker."""

import ast
import re
from dataclasses import fields
from pathlib import Path

import pytest

import ledgermq
from ledgermq.base.errors import FrameError
from ledgermq.broker.config.log_names import BROKER_NAMES
from ledgermq.dledger.member_list import configured
from ledgermq.dledger.names import NODE_NAMES, Names
from ledgermq.dledger.rpc.codec import FrameDecoder

PACKAGE = Path(ledgermq.__file__).parent
# Keys in camel case or with "tls.", programs, and flags.
OF_A_BROKER = re.compile(
    r"\b(?:dLeger|store|mapped|peer|trust|proxy|flush|listen|bind|broker|election)[A-Z]\w+"
    r"|\btls\.[a-z]+\b|\bmq(?:admin|broker|proxy)|(?<![\w-])--[a-z]|SYNC_FLUSH"
)
# Besides dledger/, the modules whose texts a node logs or raises.
BASE = "net/splitter", "net/dial", "net/listening", "net/look_up", "watched_files", "net/tls/*"
# The first two need keys that `Node` always sets, or never. `FrameDecoder` replaces the third.
UNREACHABLE = "no certificate for the test mode", "nothing says which are valid", "only brokers and"
UNREACHABLE += ("refuses scrypt",)  # only brokers derive a secret from an account


def texts_of(path):
    """Yield the sentences in a module; X stands for a formatted value."""
    tree, skipped = ast.parse(path.read_text()), set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            skipped.add(node.value)  # a docstring
        elif isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            yield "".join(v.value if isinstance(v, ast.Constant) else "X" for v in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in skipped:
            yield node.value


@pytest.fixture(scope="module")
def texts():
    paths = [*(PACKAGE / "dledger").rglob("*.py")]
    paths += [path for name in BASE for path in (PACKAGE / "base").glob(f"{name}.py")]
    skipped = "tls/names.py", "tls/settings.py"
    return [text for path in paths if not str(path).endswith(skipped) for text in texts_of(path)]


def test_no_sentence_names_a_setting_of_the_broker(texts):
    sentences = [t for t in texts if " " in t and not any(word in t for word in UNREACHABLE)]
    assert len(sentences) > 400
    assert [text for text in sentences if OF_A_BROKER.search(text)] == []


def test_a_node_and_a_broker_share_no_name():
    """A name that one of them leaves out would have the default of the other."""
    names = [field.name for field in fields(Names)]
    assert [n for n in names if getattr(NODE_NAMES, n) == getattr(BROKER_NAMES, n)] == []
    assert [own for own in NODE_NAMES.tls if own in BROKER_NAMES.tls] == []


def test_members_are_shown_as_their_owner_configures_them():
    members = configured({"a-1": ("10.0.0.1", 1), "b": ("::1", 2), "c": ("my-host", 3)})
    peers = {"a-1": "10.0.0.1:1", "b": "[::1]:2", "c": "my-host:3"}
    assert members.setting(NODE_NAMES) == f"peers={peers}"
    assert members.setting(BROKER_NAMES) == "dLegerPeers=a-1-10.0.0.1:1;b-[::1]:2;c-my-host:3"


@pytest.mark.parametrize("start", [b"\x16\x03\x01\x02", b"PROX"])
def test_a_strangers_first_bytes_are_explained_without_a_brokers_setting(start):
    with pytest.raises(FrameError, match="it starts a") as error:
        FrameDecoder().feed(start)
    assert not OF_A_BROKER.search(str(error.value))
