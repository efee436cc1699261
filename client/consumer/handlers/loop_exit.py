"""Finds out what has become of the last message of a loop over a consumer.

`break` and `return` acknowledge the message in hand; an exception lets it come again. Python does
not tell an iterator why its loop ended, and the consumer's `__aexit__` sees no exception that was
caught outside the loop. Without this module, either the message would come again after each
`break`, or that of a caught exception would be lost.

CPython releases the iterator of a loop at the instruction that ends the loop, and the loop's frame
shows this instruction: POP_TOP, which cannot raise, for `break` and `return`; FOR_ITER, or the
POP_ITER at its target, if a wrapper such as `islice` has ended; else the one that raised. Only such
evidence acknowledges a message. Without it the message comes again, which consumers must tolerate.
"""

import dis
import inspect
import sys
from enum import Enum, auto
from itertools import takewhile
from types import CodeType, FrameType

_POP_TOP, _FOR_ITER, _POP_ITER = (dis.opmap[name] for name in ("POP_TOP", "FOR_ITER", "POP_ITER"))
_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_ASSIGNING = ("STORE_FAST", "STORE_NAME", "STORE_DEREF", "UNPACK_", "EXTENDED_ARG")


class Outcome(Enum):
    """What the application has done with the last message of a loop."""

    FINISHED = auto()
    FAILED = auto()
    CANCELLED = auto()
    # For example behind a generator, which does not learn why its own caller has stopped.
    UNKNOWN = auto()


def outcome_of(message: object, loop_code: CodeType) -> Outcome:
    """Return the outcome of an iterator's last message; call it in the `__del__` of the iterator.

    Args:
        message: the last one that the iterator has returned.
        loop_code: the code of the function that contains the loop. Another function may release the
            iterator too, for example when it drops an exception whose traceback refers to it.
    """
    frame = sys._getframe(2)
    instruction = frame.f_code.co_code[frame.f_lasti] if frame.f_lasti >= 0 else None
    if instruction in {_FOR_ITER, _POP_ITER}:
        # The wrapper may also have raised or dropped the message, as `map` and `takewhile` can.
        return Outcome.FINISHED if _is_loop_variable(message, frame) else Outcome.UNKNOWN
    if frame.f_code is not loop_code:
        return Outcome.UNKNOWN
    if instruction == _POP_TOP:
        return Outcome.FINISHED
    return Outcome.UNKNOWN if loop_code.co_flags & _GENERATOR else Outcome.FAILED


def _is_loop_variable(message: object, frame: FrameType) -> bool:
    """Whether the `for` loop that ends at this instruction has run its body with `message`."""
    following = dis.get_instructions(frame.f_code)
    for i in following:
        # The target of FOR_ITER is the instruction before POP_ITER.
        if i.opcode == _FOR_ITER and frame.f_lasti in {i.offset, i.argval + 2}:
            break
    for store in takewhile(lambda i: i.opname.startswith(_ASSIGNING), following):
        # One instruction can have two names.
        names = store.argval if isinstance(store.argval, tuple) else (store.argval,)
        stored = names[:1] if "LOAD" in store.opname else names
        if any(isinstance(name, str) and frame.f_locals.get(name) is message for name in stored):
            return True
    return False
