"""A simulated machine: its disk and clocks, which outlive its processes."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from .inode import Loss
from .process import Process
from .sim_disk import SimDisk

if TYPE_CHECKING:
    from .world import World

# An arbitrary day in 2023.
_WALL_BASE_US = 1_700_000_000_000_000
_MAX_UPTIME_US = 100_000_000_000


class Machine:
    """A machine of a `World`.

    Attributes:
        name: its name in the world.
        host: its IP address.
        boot_id: changes with each power loss.
        process: the latest process, None before the first.
        on: False from a power loss to the next `boot`; then it does not even refuse connections.
        rate: speed of its clocks; 1.0 is correct.
        clock_changes: number of changes of the rate and of restarts of the machine.
    """

    def __init__(self, world: World, name: str, host: str) -> None:
        self.world = world
        self.name = name
        self.host = host
        self.disk = SimDisk(world)
        self.process: Process | None = None
        self.lives = 0
        self.rate = 1.0
        self.clock_changes = 0
        self._wall_offset_us = 0
        self.boot_id = ""
        self.on = False
        self._switch_on()

    def _switch_on(self) -> None:
        rng = self.world.rng
        self.boot_id = f"{rng.getrandbits(64):016x}"
        self.clock_changes += 1
        uptime_us = rng.randrange(_MAX_UPTIME_US)
        # The wall clock continues across a power loss; at first it is right.
        is_first = self.clock_changes == 1
        wall_us = self.right_ms * 1000 if is_first else self._wall_offset_us + self.local_us()
        self._wall_offset_us = wall_us - uptime_us
        self._since_us = self.world.now_us
        self._base_us = uptime_us
        self.on = True
        self.world.net.switched_on(self.name)

    # --- processes ------------------------------------------------------------------------------

    def boot(self) -> Process:
        """Start a process; there must be no other."""
        if self.process is not None and self.process.alive:
            raise ValueError(f"{self.name} runs already")
        if not self.on:
            self._switch_on()
        self.lives += 1
        self.process = Process(self, self.lives)
        return self.process

    def power_loss(self, loss: Loss | None = None) -> None:
        """End the process without notice to its peers and lose unsynced data.

        The machine stays off until `boot`.

        Args:
            loss: which unsynced changes survive; by default random.
        """
        if self.process is not None:
            self.process.kill(quietly=True)
        rng = self.world.rng
        self.disk.power_loss(rng.choice(list(Loss)) if loss is None else loss, rng)
        self.on = False

    # --- clocks ---------------------------------------------------------------------------------

    def local_us(self) -> int:
        """Return the monotonic clock in microseconds."""
        passed_us = self.world.now_us - self._since_us
        return self._base_us + (passed_us if self.rate == 1.0 else int(passed_us * self.rate))

    def world_delay_us(self, local_us: int) -> int:
        """Convert a duration of this machine's clock to simulated time, rounded up."""
        return local_us if self.rate == 1.0 else int(local_us / self.rate) + 2

    def mono_ms(self) -> int:
        """Return the monotonic clock in milliseconds."""
        return self.local_us() // 1000

    def wall_ms(self) -> int:
        """Return the wall clock in milliseconds since 1970."""
        return (self._wall_offset_us + self.local_us()) // 1000

    @property
    def right_ms(self) -> int:
        """The wall clock's time without steps and drift, in ms since 1970."""
        return (_WALL_BASE_US + self.world.now_us) // 1000

    def step_wall(self, ms: int) -> None:
        """Set the wall clock forward or back."""
        self._wall_offset_us += ms * 1000

    def set_drift(self, rate: float) -> None:
        """Let the clocks run faster (1.05) or slower (0.95) from now on."""
        self._base_us = self.local_us()
        self._since_us = self.world.now_us
        self.rate = rate
        self.clock_changes += 1

    def clock(self) -> Callable[[], int]:
        """Return a faster version of `mono_ms`."""
        world = self.world

        def mono_ms() -> int:
            passed_us = world.now_us - self._since_us
            rate = self.rate
            return (self._base_us + (passed_us if rate == 1.0 else int(passed_us * rate))) // 1000

        return mono_ms

    def __repr__(self) -> str:
        return f"Machine({self.name})"
