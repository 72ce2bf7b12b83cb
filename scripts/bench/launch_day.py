"""Gives the gems template five times its capacity, and prints a table as Markdown.

    .venv/bin/python scripts/bench/launch_day.py [--players 48] [--raise-to 64] [--tick-ms 2] [--seconds 15]

The game runs on three nodes with the defaults of a deployed server, including `durability = "power"`. Each
tick of a match also computes for `--tick-ms`, as a game's AI would. `--players` is the limit, and should keep
one group about 70% busy. The game then grows to two groups, raises its limit, loses a node and recovers. In
the last phase it has no limit, for comparison.

Needs Node.js 20.10 or later. Nothing else should run meanwhile.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import side_by_side
from side_by_side import cs_cluster, healthy_status, status

import connserver.client
from connserver.devtools.scaffold import Game, scaffold

CROWD = Path(__file__).resolve().parent / "gems" / "crowd.mjs"
TICK = "    def tick(self, ctx: Context) -> None:\n"
THINK = """
from time import thread_time

def think() -> None:
    until = thread_time() + {seconds}
    while thread_time() < until:
        sum(range(1000))
"""
WARM_UP_S = 8
OVERLOAD = 5


def create_game(folder: Path, options: argparse.Namespace) -> Path:
    """Write the game, and return its cluster.toml."""
    scaffold(Game(name="launch", gateway_port=options.port), folder)
    main = folder / "plugin" / "main.py"
    before, after = main.read_text().split(TICK)
    main.write_text(f"{before}{TICK}        think()\n{after}{THINK.format(seconds=options.tick_ms / 1000)}")
    file = folder / "cluster.toml"
    file.write_text(file.read_text() + "\n[backup]\nevery_hours = 24\n")
    return file


class Launch:
    """A running game and its crowd."""

    def __init__(self, file: Path, crowd: subprocess.Popen[str], seconds: float) -> None:
        self._file = file
        self._crowd = crowd
        self._seconds = seconds

    def add_players(self, number: int) -> Any:
        """Start more players, and return the counts since the last call."""
        assert self._crowd.stdout is not None
        print(number, file=self._crowd.stdin, flush=True)
        return json.loads(self._crowd.stdout.readline())

    def kill_primary_node(self) -> None:
        """Kill the processes of the node that leads group 0. The supervisor restarts them."""
        now = status(self._file)
        for process in now["processes"]:
            is_on_node = process["node"] == now["groups"][0]["primary"]
            if is_on_node and process["role"] in ("gossip", "worker", "gateway"):
                os.kill(process["pid"], signal.SIGKILL)

    def report(self, phase: str) -> None:
        """Let the game run, and print a row for the time since the last one."""
        time.sleep(self._seconds)
        counts = self.add_players(0)
        groups = status(self._file)["groups"]
        replies_ms = counts["repliesMs"] or [float("inf")]
        cells = [
            phase,
            f"{counts['playing']}; {counts['waiting']}",
            f"{counts['updates'] / counts['matchSeconds']:.1f}",
            f"{statistics.median(replies_ms):,.0f}; {max(replies_ms):,.0f}",
            ", ".join(f"{group['busy_percent']}%" for group in groups),
            str(counts["errors"]),
        ]
        print(f"| {' | '.join(cells)} |", flush=True)


def run(launch: Launch, file: Path, options: argparse.Namespace) -> None:
    """Go through the phases."""
    cs_cluster(file, "user", "limit", str(options.players))
    launch.add_players(options.players)
    time.sleep(WARM_UP_S)
    launch.add_players(0)
    print("| Phase | Playing; waiting | Updates per second | Reply, median; longest, ms | Busy | Errors |")
    print("|---|---|---|---|---|---|")
    launch.report("At capacity")

    launch.add_players((OVERLOAD - 1) * options.players)
    launch.report("Five times as many arrive")

    cs_cluster(file, "group", "grow", "2", "--yes")
    cs_cluster(file, "user", "limit", str(options.raise_to))
    launch.report("`group grow 2`, and a higher limit")

    launch.kill_primary_node()
    launch.report("A node is killed")
    healthy_status(file)
    launch.report("It has recovered")

    cs_cluster(file, "user", "limit", "off")
    time.sleep(WARM_UP_S)
    launch.add_players(0)
    launch.report("Without a limit")


def main() -> None:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--players", type=int, default=48)
    parser.add_argument("--raise-to", type=int, default=64, help="the limit with two groups")
    parser.add_argument("--tick-ms", type=float, default=2.0)
    parser.add_argument("--seconds", type=float, default=15.0, help="the length of each phase")
    parser.add_argument("--port", type=int, default=9_700)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="cs-launch-") as name:
        folder = Path(name)
        folder.chmod(0o711)  # under root, PostgreSQL runs as another user
        file = create_game(folder / "game", options)
        library = folder / "client.mjs"
        shutil.copyfile(Path(connserver.client.__file__).with_name("connserver.min.js"), library)
        ports = [str(options.port + node) for node in range(3)]
        command = ["node", "--experimental-websocket", str(CROWD), str(library), *ports]
        with (
            side_by_side.cluster(file),
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as crowd,
        ):
            run(Launch(file, crowd, options.seconds), file, options)


if __name__ == "__main__":
    main()
