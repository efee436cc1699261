"""Distinguishes the cancellation of the running task from that of a task it awaits."""

import asyncio


def current_task_cancelled() -> bool:
    """Return True if the running task itself was cancelled, by `cancel` or an enclosing timeout.

    Return False if a CancelledError was raised by another task that it awaited, and if no event
    loop runs.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return False
    return task is not None and task.cancelling() > 0
