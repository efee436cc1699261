"""Finds out whether `break` or `return` has ended a loop over a consumer, or an exception.

`break` and `return` acknowledge the message in hand; an exception lets it come again. Python does
not tell an iterator why its loop ended, and the consumer's `__aexit__` sees no exception that was
caught outside the loop. Without this module, either the message would come again after each
`break`, or that of a caught exception would be lost.

CPython releases the iterator of a loop at the instruction that ends the loop, and the loop's frame
shows this instruction: POP_TOP, which cannot raise, for `break` and `return`; else the one that
raised. An iterator that is released elsewhere counts as ended by an exception: its message comes
again, which consumers must tolerate anyway.
"""

import opcode
import sys
from types import CodeType

_POP_TOP = opcode.opmap["POP_TOP"]


def exited_without_error(loop_code: CodeType) -> bool:
    """Whether `break` or `return` releases an iterator; call it in the `__del__` of the iterator.

    Args:
        loop_code: the code of the function that contains the loop. Another function may release the
            iterator too, for example when it drops an exception whose traceback refers to it.
    """
    frame = sys._getframe(2)
    at = frame.f_lasti
    return frame.f_code is loop_code and at >= 0 and loop_code.co_code[at] == _POP_TOP
