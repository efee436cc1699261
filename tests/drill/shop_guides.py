"""Follows the guides about the shop, and compares what is printed with what they show."""

import difflib
import re
import time
from pathlib import Path

from tests.drill.fast_try import ROOT
from tests.drill.reader import Reader
from tests.support import wait_until
from tests.unit.docs.blocks import Block, blocks_of, outputs_of

PAGES = "python.md", "concepts.md", "keys.md", "leases.md", "chaos.md"
# These need pytest or a web server: test_own_programs.py and test_web_examples.py run them.
RUN_ELSEWHERE = {"test_orders.py", "web.py"}
# Text that differs between runs.
VARYING = (
    r"\b[0-9A-F]{32}\b",  # a message id
    r"(?:(?<=localhost:)|(?<=127\.0\.0\.1:))\d+",
    r"(?<=^Traceback \(most recent call last\):\n)(?:  .*\n)+",
    r"\d+(?= s old| min ago)|^ *\d+\.\d(?= s )",
    r"(?:(?<=longest gap )|(?<=longest stall )).*",  # It names a fault if it falls into one.
    r"(?<=at offset )\d+|(?<=queue )\d+(?= is | of )",  # A send without a key takes any queue.
    # The timing of a fault determines how many messages it repeats.
    r"\b[1-9]\d*(?= charged twice| or more delivered)|(?<=again \()\d+ times?",
)
# Programs that handle messages in no fixed order. Only lines with the same match keep theirs.
SEQUENCES = {
    "stock.py": r".*",
    "labels.py": r".*",
    "mail.py": r".*",
    "billing.py": r"order \d",
    "invoices.py": r"order \d",
    "shipping.py": r"^shipped",
    "decide.py": r"order 3",
    "sender.py": r".*",
    "tracking.py": r"order-\d",
}
# The brokers examine consumer groups periodically, so a reader repeats this command.
REPEATED = "mqadmin doctor"
REPEAT_S = 30
FAILURE = re.compile(r"\A1\. |Exit code 1")


def comparable(output: str, program: str = "") -> list[str]:
    """Return the lines of an output, without what differs between runs."""
    for pattern in VARYING:
        output = re.sub(pattern, "#", output, flags=re.MULTILINE)
    sequence = re.compile(SEQUENCES.get(program, ""))
    return sorted(map(str.rstrip, output.splitlines()), key=lambda line: sequence.findall(line)[:1])


def run(reader: Reader, page: str, program: Block, expected: str) -> str:
    """Run a program; stop a worker with Ctrl-C when its output is as long as the expected one."""
    is_worker = ".serve(" in program.text and "__main__" not in program.text
    lines = len(comparable(expected))
    return reader.watch(
        program, page, (lambda printed: len(comparable(printed)) >= lines) if is_worker else None
    )


def type_command(reader: Reader, page: str, block: Block, expected: str) -> str:
    codes = {int(bool(FAILURE.search(expected)))}
    if block.text.startswith(REPEATED):
        end = time.monotonic() + REPEAT_S
        while time.monotonic() < end:
            if comparable(reader.type(block, page, codes={0, 1})) == comparable(expected):
                break
    return reader.type(block, page, codes=codes)


def follow(reader: Reader, page: str, root: Path = ROOT) -> dict[str, str]:
    """Follow a page from its first block to its last; return the output of each program.

    In the `root` of a release, only the programs must print the same: commands may be reworded.
    """
    reader.type(Block("sh", f". '{reader.root}/.venv/bin/activate'; cd ~/shop", 0), page)
    blocks, outputs = blocks_of(root / page), outputs_of(root / page)
    commands = "".join(block.text for block in blocks if block.language == "sh")
    programs = {block.file_name: block for block in blocks if block.language == "python"}
    shown, differences = {}, []
    for block in blocks:
        expected = outputs.get(block.line)
        rerun = re.fullmatch(r"python (\S+)\n", block.text)
        name = block.file_name if block.language == "python" else rerun[1] if rerun else ""
        if name in RUN_ELSEWHERE:
            continue
        if name and expected is None:
            assert f"python {name}" in commands, f"{page}:{block.line}: no output, and no command"
            reader.save(block)
            continue
        if name:
            printed = shown[name] = run(reader, page, programs[name], expected or "")
        else:
            printed = type_command(reader, page, block, expected or "")
        is_compared = expected is not None and (name or root == ROOT)
        if is_compared and comparable(printed, name) != comparable(expected, name):
            lines = expected.splitlines(), printed.splitlines()
            differences += difflib.unified_diff(*lines, f"{page}:{block.line}", "printed")
    assert not differences, "\n".join(differences)
    wait_until(lambda: not reader.own_processes(), 20, "the end of everything")
    return shown
