# cython: language_level=3, boundscheck=False, wraparound=False
"""Twins of `remoting/message/properties.py`, and of `as_texts` in `remoting/headers/base.py`."""

from cpython.unicode cimport PyUnicode_FindChar, PyUnicode_Substring

cdef enum:
    NAME_END = 1
    VALUE_END = 2


def decode_properties(text):
    whole = text.decode(errors="replace") if isinstance(text, bytes) else text
    if not isinstance(whole, str):
        raise TypeError(f"properties are str or bytes, not {type(text).__name__}")
    cdef dict properties = {}
    cdef Py_ssize_t start = 0, size = len(whole), middle, end
    while start < size:
        end = PyUnicode_FindChar(whole, VALUE_END, start, size, 1)
        if end < 0:
            end = size
        middle = PyUnicode_FindChar(whole, NAME_END, start, end, 1)
        if start < middle < end - 1:
            name = PyUnicode_Substring(whole, start, middle)
            properties[name] = PyUnicode_Substring(whole, middle + 1, end)
        start = end + 1
    return properties


def join_properties(properties):
    cdef list parts = []
    for name, value in properties.items():
        if name and value:
            parts.append(name)
            parts.append("\x01")
            parts.append(value)
            parts.append("\x02")
    return "".join(parts)


def as_texts(tuple names not None, tuple values not None):
    cdef dict ext = {}
    cdef Py_ssize_t n
    for n in range(min(len(names), len(values))):
        value = values[n]
        if value is not None:
            ext[names[n]] = "true" if value is True else "false" if value is False else str(value)
    return ext
