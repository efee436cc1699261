"""Runs the tests of the compiled modules under AddressSanitizer and UBSan, in a copy of the tree.

A comparison with the pure functions cannot see a read past the end of a buffer.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.mutants.tree import Tree

from .job import EXIT_NOT_RUN

_FLAGS = "-fsanitize=address,undefined -fno-sanitize-recover=all -fno-omit-frame-pointer -O1"
# They give the twins valid, cut and flipped bytes.
_TESTS = (
    "tests/unit/compiled",
    "tests/unit/remoting/test_frame.py",
    "tests/unit/remoting/test_message_record.py",
    "tests/integration/broker/requests/batched",
    "tests/property/test_fast_check.py",
    "tests/property/test_peer_frames.py",
    *map(str, sorted(Path("tests/property").glob("test_fuzz_*.py"))),
)
# Without them, the tests would pass and prove nothing.
_SYMBOLS = (b"__asan_report_load", b"__ubsan_handle")


def main() -> int:
    runtime = subprocess.check_output(["cc", "-print-file-name=libasan.so"], text=True).strip()
    if not Path(runtime).is_absolute():
        print("needs GCC with libasan")
        return EXIT_NOT_RUN
    with tempfile.TemporaryDirectory(prefix="ledgermq-sanitizers-") as name:
        folder = Tree(Path.cwd(), Path(name)).folder
        shutil.copy("hatch_build.py", folder)
        flags = {"CC": "cc", "CFLAGS": _FLAGS, "LDFLAGS": _FLAGS}
        build = [sys.executable, "hatch_build.py"]
        modules = subprocess.check_output(build, cwd=folder, env=os.environ | flags, text=True)
        for module in map(Path, modules.splitlines()):
            assert all(symbol in module.read_bytes() for symbol in _SYMBOLS), module
        settings = {
            "LD_PRELOAD": runtime,
            # Python's own allocator would hide the ends of small objects.
            "PYTHONMALLOC": "malloc",
            # The interpreter does not free everything at its exit.
            "ASAN_OPTIONS": "detect_leaks=0",
            "UBSAN_OPTIONS": "print_stacktrace=1",
            "LEDGERMQ_PURE": "0",
        }
        # With captured file descriptors, the report of a sanitizer would be lost.
        pytest = [sys.executable, "-m", "pytest", "-q", "--capture=sys", "-m", "not thorough"]
        return subprocess.call(
            [*pytest, *(sys.argv[1:] or _TESTS)], cwd=folder, env=os.environ | settings
        )


if __name__ == "__main__":
    sys.exit(main())
