"""Records the README's animation: the demo page during a drill, in real time. Needs Chromium and ffmpeg.

    .venv/bin/python scripts/generate/record_demo.py [docs/failover.gif]

The cluster has the repository's settings, on free ports. Run this on an idle machine, because the page shows
the pause that it measures.
"""

from __future__ import annotations

import base64
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import ROOT, new_cluster
from tests.support.demo import PILOT, open_game, shown_command, start_demo

FPS = 10
TRIM_S = 1.0  # cut from both ends of the drill, to keep the file small
WARM_UP_S = 16.0  # fills the page's chart
FILTER = "split[a][b];[a]palettegen=64[colours];[b][colours]paletteuse=dither=none"


def record(folder: Path) -> dict[float, bytes]:
    """Return the screenshots of one drill by their times."""
    frames = {}
    with new_cluster(database=False) as cluster, closing(Tab(folder)) as tab, ThreadPoolExecutor() as pool:
        tab.look(width=948, height=600)
        open_game(tab, start_demo(cluster))
        tab.run(PILOT)
        time.sleep(WARM_UP_S)
        drill = pool.submit(cluster.ask, *shown_command(tab))
        while not drill.done():
            time.sleep(-time.monotonic() % (1 / FPS))
            now = time.monotonic()
            frames[now] = base64.b64decode(tab.send("Page.captureScreenshot", optimizeForSpeed=True)["data"])
        print(drill.result(), tab.run("report.innerText"), sep="\n")
    return frames


def encode(frames: dict[float, bytes], target: Path) -> None:
    """Write a GIF that plays in real time: a screenshot is repeated if the next one was late."""
    start, end = min(frames) + TRIM_S, max(frames) - TRIM_S
    times = [start + (index + 0.5) / FPS for index in range(round((end - start) * FPS))]
    images = b"".join(frames[max(taken for taken in frames if taken <= due)] for due in times)
    source = ["-f", "image2pipe", "-framerate", str(FPS), "-i", "-"]
    subprocess.run(
        ["ffmpeg", "-v", "error", "-y", *source, "-lavfi", FILTER, target], input=images, check=True
    )
    print(f"{target}: {end - start:.1f} s, {len(frames)} screenshots, {target.stat().st_size // 1000} kB")


if __name__ == "__main__":
    if not (CHROMIUM and shutil.which("ffmpeg")):
        sys.exit("Chromium or ffmpeg is not in PATH; on Debian, run `apt-get install chromium ffmpeg`")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        encode(record(Path(profile)), Path(sys.argv[1]) if sys.argv[1:] else ROOT / "docs/failover.gif")
