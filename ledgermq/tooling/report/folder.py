"""The folder of a report, which a command checks before its run."""

import tempfile
from pathlib import Path

from ledgermq.tooling.errors import BadInputError


def prepare_folder(out: Path) -> None:
    """Fail before the run if the report cannot be written."""
    try:
        out.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=out).close()
    except OSError as e:
        raise BadInputError(
            f"Cannot write the report into {out}: {e.strerror}. Give another folder with --out."
        ) from e
