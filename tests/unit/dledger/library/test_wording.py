"""No text that the user of a `Node` can get names a setting or a command of the broker."""

import ast
import re
from pathlib import Path

import pytest

import ledgermq
from ledgermq.dledger.embedded.wording import PHRASES, reworded

PACKAGE = Path(ledgermq.__file__).parent
# Keys in camel case or with "tls.", programs, and flags.
OF_A_BROKER = re.compile(
    r"\b(?:dLeger|store|mapped|peer|trust|proxy|flush|listen|bind|broker|election)[A-Z]\w+"
    r"|\btls\.[a-z]+\b|\bmq(?:admin|broker|proxy)|(?<![\w-])--[a-z]|SYNC_FLUSH"
)
# Besides dledger/, the modules whose texts a node logs or raises.
BASE = "net/splitter", "net/dial", "net/listening", "net/look_up", "watched_files", "net/tls/*"
# These need keys that `Node` always sets, or never.
UNREACHABLE = "no certificate for the test mode", "nothing says which are valid"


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
    skipped = "embedded/wording.py", "tls/settings.py"
    return [text for path in paths if not str(path).endswith(skipped) for text in texts_of(path)]


def test_no_sentence_names_a_setting_of_the_broker(texts):
    sentences = [t for t in texts if " " in t and not any(word in t for word in UNREACHABLE)]
    assert sum(bool(OF_A_BROKER.search(text)) for text in sentences) > 40
    assert [text for text in map(reworded, sentences) if OF_A_BROKER.search(text)] == []


def test_each_phrase_occurs_in_a_text(texts):
    """Keys of TLS are put together from their parts."""
    whole = "\n".join(texts)
    assert [p for p in PHRASES if p not in whole and not p.startswith("tls.")] == []


def test_members_are_shown_as_the_argument_peers():
    text = "Write dLegerPeers=a-1-10.0.0.1:1;b-[::1]:2;c-my-host:3 into its file"
    peers = {"a-1": "10.0.0.1:1", "b": "[::1]:2", "c": "my-host:3"}
    assert reworded(text) == f"Write peers={peers} into its program"
