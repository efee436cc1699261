"""Extensions of Griffe, which reads the docstrings for the Python API."""

import re
from importlib import import_module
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


class PlainDefaults(griffe.Extension):
    """Shows the value of a default argument in place of its constant's name."""

    def on_function(self, *, func: griffe.Function, **_: Any) -> None:
        """Change the defaults of a function of the client."""
        for parameter in func.parameters:
            name = str(parameter.default)
            if func.path.startswith("ledgermq.client.") and name.isidentifier() and name.isupper():
                value = getattr(import_module(func.module.path), name, None)
                if isinstance(value, int | float | str):
                    parameter.default = repr(value)
