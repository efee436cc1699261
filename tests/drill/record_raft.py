"""Records the dashboard's Raft page for the manual. It needs Chromium, Go and ffmpeg.

python -m tests.drill.record_raft docs/images/raft.gif
"""

import subprocess
import sys
import tempfile
import time
from itertools import count
from pathlib import Path

from playwright.sync_api import Locator

from .raft_page import RaftPage, raft_page

FRAMES_PER_S = 2
# From the toolbar to the legend, without the menu.
CLIP = {"x": 232, "y": 86, "width": 1032, "height": 662}
_PALETTE = "split[a][b];[a]palettegen=max_colors=128[p];[b][p]paletteuse=dither=none"


def record(raft: RaftPage, folder: Path) -> None:
    """Kill a leader, isolate the next one and heal, and save the frames."""
    numbers = count()

    def watch(seconds: float) -> None:
        for _ in range(round(seconds * FRAMES_PER_S)):
            due_s = time.monotonic() + 1 / FRAMES_PER_S
            raft.page.screenshot(path=folder / f"{next(numbers):03}.png", clip=CLIP)
            time.sleep(max(0, due_s - time.monotonic()))

    def press(name: str, within: Locator | None, seconds: float) -> None:
        raft.button(name, within).focus()
        watch(1)
        raft.page.keyboard.press("Enter")
        watch(seconds)

    raft.page.emulate_media(reduced_motion="reduce")
    raft.page.locator("#toasts").evaluate("toasts => { toasts.hidden = true }")
    raft.button("Start load").press("Enter")
    raft.wait_for_sends()
    killed = raft.settle()
    watch(1)
    press("Kill", raft.node(killed), 2.5)
    press("Start", raft.node(killed), 2.5)
    press("Isolate", raft.node(raft.settle()), 4.5)
    press("Heal", None, 4.5)


def main(target: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        with raft_page(folder := Path(name)) as raft:
            record(raft, folder)
        frames = ["-framerate", str(FRAMES_PER_S), "-i", f"{folder}/%03d.png"]
        subprocess.run(
            ["ffmpeg", "-v", "error", "-y", *frames, "-vf", _PALETTE, target], check=True
        )


if __name__ == "__main__":
    main(Path(sys.argv[1]))
