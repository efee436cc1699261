"""Generates the descriptor set and the type stubs of mqproxy's gRPC messages.

The stubs end with a checksum of all three files, so a test detects stale ones without protoc.
"""

import subprocess
import sys
import tempfile
from hashlib import sha256
from pathlib import Path

FOLDER = Path(__file__).parents[2] / "ledgermq" / "proxy" / "schema"
_PROTO, _DESCRIPTORS, _STUBS = "messaging.proto", "messaging.binpb", "pb.pyi"
# uv installs these on demand: no test needs them.
_TOOLS = ("--from=grpcio-tools==1.86.0", "--with=mypy-protobuf==5.1.0")
_CHECKSUM = b"\n# Checksum: "


def generate() -> None:
    """Write the generated files."""
    with tempfile.TemporaryDirectory() as scratch:
        protoc = (sys.executable, "-m", "uv", "tool", "run", "--quiet", *_TOOLS)
        outputs = (f"--descriptor_set_out={_DESCRIPTORS}", f"--mypy_out=quiet:{scratch}")
        command = [*protoc, "python", "-P", "-m", "grpc_tools.protoc", "-I.", *outputs, _PROTO]
        subprocess.run(command, cwd=FOLDER, check=True)
        stubs = Path(scratch, "messaging_pb2.pyi").read_bytes()
    (FOLDER / _STUBS).write_bytes(stubs + _CHECKSUM + _checksum(FOLDER, stubs))


def is_current(folder: Path) -> bool:
    """Whether the generated files in a folder are unedited, and made from its .proto file."""
    stubs, _, checksum = (folder / _STUBS).read_bytes().rpartition(_CHECKSUM)
    return checksum == _checksum(folder, stubs)


def _checksum(folder: Path, stubs: bytes) -> bytes:
    sources = b"".join((folder / name).read_bytes() for name in (_PROTO, _DESCRIPTORS))
    return f"{sha256(sources + stubs).hexdigest()}\n".encode()


if __name__ == "__main__":
    generate()
