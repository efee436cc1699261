"""An extension of Griffe, which reads the docstrings for the Python API."""

import re
from typing import Any

import griffe

# The indented lines, and the empty ones between them.
_EXAMPLE = re.compile(r"(?m)^Example:\n((?:\n*^    .*$)+)")


class FencedExamples(griffe.Extension):
    """Marks the section "Example" of a docstring as Python code."""

    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        """Change the docstring of a class or function."""
        if obj.docstring:
            fenced = r"Example:\n    ```python\n\1\n    ```"
            obj.docstring.value = _EXAMPLE.sub(fenced, obj.docstring.value)
