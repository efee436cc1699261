"""Declares a configuration key, once for the file reader, `-p`, live changes and docs/config.md."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from enum import Enum, auto
from typing import Any

from .values import Reader, typing_hint


class Apply(Enum):
    """What `ledgermq apply` may do with a key, given one value for all machines."""

    SET = auto()
    # It warns, because the server may then refuse clients that it has served.
    RESTRICTS = auto()
    # It copies the file if the value is a name in its folder.
    COPIED_FILE = auto()
    # It lets the service write in this folder, which all machines have mounted.
    SHARED_FOLDER = auto()
    # It refuses the others.
    IDENTITY = auto()
    # An identity whose value may name the machine, so a copy of the file gets the new one's name.
    HOST = auto()
    PORT = auto()
    STORE_FOLDER = auto()
    STORE_FILE = auto()
    PATH = auto()
    FILE_SIZE = auto()
    SECRET = auto()


@dataclass(frozen=True, slots=True)
class Key:
    """One key of a server.

    Attributes:
        name: upstream's spelling, or ours for a key that upstream lacks.
        read: text -> value; its ValueError says what is wrong and what to write.
        value: the default.
        doc: one line for the manual.
        unit: "ms", "bytes" …, or "".
        default: the default in words when it is determined at the start; else "".
        aliases: older spellings.
        important: shown by the option `-m`.
        inert: kind of server -> why the key has no effect in that kind.
        ours: upstream has no such key.
        live: an operator may change it while the server runs. Never a path, a program or a class
            name, with which a client could take over the machine.
        apply: what `ledgermq apply` may do with it.
    """

    name: str
    read: Reader
    value: Any
    doc: str
    unit: str = ""
    default: str = ""
    aliases: tuple[str, ...] = ()
    important: bool = False
    inert: Mapping[str, str] = field(default_factory=dict)
    ours: bool = False
    live: bool = False
    apply: Apply = Apply.SET

    def parse(self, text: str) -> object:
        """Return the value of a text.

        Raises:
            ValueError: the text is invalid. The error completes "<key> <problem>".
        """
        if not text:
            raise ValueError("has no value. Write one after the '=', or remove the line")
        try:
            return self.read(text)
        except ValueError as e:
            if "full-width" in str(e):
                raise
            unit = f". It counts {self.unit}" if self.unit and "whole number" in str(e) else ""
            raise ValueError(f"{e}{unit}{typing_hint(text)}") from e


def key(name: str, read: Reader, value: Any, doc: str, **more: Any) -> Any:
    """Return a dataclass field with its `Key`; `value` is the default, or a factory for it."""
    metadata = {"key": Key(name, read, None if callable(value) else value, doc, **more)}
    if callable(value):
        return field(default_factory=value, metadata=metadata)
    return field(default=value, metadata=metadata)


def keys_of(config_class: type) -> dict[str, Key]:
    """Return field name -> key, in the order of the fields."""
    return {f.name: f.metadata["key"] for f in fields(config_class) if "key" in f.metadata}


def fields_of(config_class: type) -> dict[str, str]:
    """Return key or alias -> field name."""
    keys = keys_of(config_class).items()
    return {name: field_name for field_name, k in keys for name in (k.name, *k.aliases)}
