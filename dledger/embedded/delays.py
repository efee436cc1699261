"""Decides when something that follows a rising number is late. No I/O."""


class Delay:
    """Measures how long a value takes to reach what its target was.

    The distance alone says nothing: under load a healthy node is always some entries behind.

    Attributes:
        is_late: that took the limit, and has not taken less than half of it since.
    """

    def __init__(self, limit_ms: int) -> None:
        self._limit_ms = limit_ms
        self._awaited: tuple[int, int] | None = None
        self.is_late = False

    def update(self, now_ms: int, value: int, target: int) -> None:
        """Take a measurement."""
        if value >= target:
            self._awaited, self.is_late = None, False
            return
        awaited, since_ms = self._awaited = self._awaited or (target, now_ms)
        if value >= awaited:
            self.is_late &= now_ms - since_ms >= self._limit_ms // 2
            self._awaited = target, now_ms
        elif now_ms - since_ms >= self._limit_ms:
            self.is_late = True
