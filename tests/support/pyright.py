"""Checks programs with pyright, against today's sources."""

import json
import subprocess
import sys
from pathlib import Path

from tests.support.cluster import ROOT


def pyright_errors(folder: Path) -> list[tuple[str, int, str]]:
    """Return the file name, the line and the text of each error in a folder's programs."""
    settings = {"typeCheckingMode": "standard", "extraPaths": [str(ROOT)]}
    (folder / "pyrightconfig.json").write_text(json.dumps(settings))
    command = [sys.executable, "-m", "basedpyright", "--outputjson", "--pythonpath", sys.executable]
    done = subprocess.run([*command, "-p", folder], check=False, stdout=subprocess.PIPE)
    return [
        (Path(problem["file"]).name, problem["range"]["start"]["line"], problem["message"])
        for problem in json.loads(done.stdout)["generalDiagnostics"]
        if problem["severity"] == "error"
    ]
