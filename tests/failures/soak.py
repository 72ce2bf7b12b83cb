"""Runs a real cluster with logins, guests, rooms, reloads and backups. Fails if a resource keeps growing."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count, cycle, islice
from pathlib import Path
from typing import Any, Final, TextIO

from connserver.auth.player_keys import player_of
from connserver.protocol.ids import named_id, partition_of
from tests.failures.chaos import end, keep_logs
from tests.failures.line import Line
from tests.failures.nodes import HERE, World, new_world
from tests.failures.restoring import dump
from tests.failures.soak_judge import MIB, Sample, leaks
from tests.failures.soak_samples import METRICS_PORT, take_sample

VISIT_INTERVAL_S: Final = 0.5
SAMPLE_INTERVAL_S: Final = 10.0
SAMPLES_PER_RELOAD: Final = 3
SAMPLES_PER_BACKUP: Final = 6
MIN_MINUTES: Final = 5
REGULARS: Final = 10
PARTITION_STEP: Final = 2_048
"""Names are chosen from 32 partitions. Each partition keeps a few records, and filling all takes days."""
PLANTED: Final = ("memory of w-", "descriptors of w-", "objects of bank")


def main() -> int:
    options = _arguments()
    signal.signal(signal.SIGTERM, end)
    with soak_world() as (world, game), options.samples.open("w") as output:
        try:
            samples = _run(world.up(), game, 60 * options.minutes, output, has_leaks=options.control)
        except Exception:
            keep_logs(world, folder := Path(tempfile.mkdtemp(prefix="soak-logs-")))
            print(f"The run has failed; the nodes' logs are in {folder}", flush=True)
            raise
    growing = leaks(samples)
    for name, description in growing.items():
        print(name, description)
    if options.control:
        missed = [leak for leak in PLANTED if not any(name.startswith(leak) for name in growing)]
        print(f"NOT caught: {missed}" if missed else "The planted leaks were caught.")
        return int(bool(missed))
    print(f"{len(growing)} of {len(samples[-1])} resources keep growing.")
    return int(bool(growing))


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the duration (default: 60)")
    parser.add_argument("--control", action="store_true", help="plant leaks, and fail unless they are caught")
    parser.add_argument("--samples", type=Path, default=os.devnull, help="a file for the samples, as JSON")
    options = parser.parse_args()
    if options.minutes < MIN_MINUTES:
        parser.error(f"--minutes must be at least {MIN_MINUTES}, because the first quarter is the warm-up")
    return options


@contextmanager
def soak_world() -> Iterator[tuple[World, Path]]:
    """Yield a cluster that is not started yet, and its own copy of the game."""
    with new_world(groups=2, plugin=Path("game"), more="[rooms]\nopen = true\nidle_s = 10") as world:
        game = shutil.copytree(HERE / "soak_game", world.folder / "game")
        settings = world.file.read_text().replace("allow_anonymous = true", 'provider = "plugin"')
        settings = settings.replace("[limits]", "[limits]\nnew_users_per_hour = 100000")
        world.file.write_text(settings.replace("resume_window_s = 3600", "resume_window_s = 10"))
        for node in world.nodes.values():
            node.environment = {"CS_METRICS_LISTEN": f"{node.address}:{METRICS_PORT}"}
        yield world, game


def _run(world: World, game: Path, seconds: float, output: TextIO, *, has_leaks: bool) -> list[Sample]:
    samples: list[Sample] = []
    players, began = Players(world, has_leaks=has_leaks), time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        playing = pool.submit(players.play)
        try:
            while (elapsed_s := time.monotonic() - began) < seconds and not playing.done():
                samples.append(take_sample(world))
                print(json.dumps(samples[-1]), file=output, flush=True)
                if len(samples) % SAMPLES_PER_RELOAD == 0:
                    _reload(world, game)
                if len(samples) % SAMPLES_PER_BACKUP == 0:
                    dump(world, backup := world.folder / "soak.backup")
                    backup.unlink()
                    print(f"{elapsed_s / 60:3.0f} min: {_progress(samples, players.logins)}", flush=True)
                for node in world.nodes.values():
                    assert not node.deaths(), f"processes of {node.name} have died: {list(node.deaths())}"
                time.sleep(SAMPLE_INTERVAL_S - (time.monotonic() - began) % SAMPLE_INTERVAL_S)
        finally:
            players.stopping.set()
        playing.result()
    assert not world.bugs(), f"the logs have exceptions: {world.bugs()}"
    return samples


def _reload(world: World, game: Path) -> None:
    with (game / "main.py").open("a") as source:
        source.write("# another version\n")
    done = world.nodes["n1"].run("plugin", "reload", "soak")
    assert done.returncode == 0, f"the reload has failed: {done.stdout}{done.stderr}"


def _progress(samples: list[Sample], logins: int) -> str:
    def total(resource: str) -> float:
        return sum(value for name, value in samples[-1].items() if name.startswith(f"{resource} of "))

    return (
        f"logins {logins}, reloads {len(samples) // SAMPLES_PER_RELOAD}, "
        f"backups {len(samples) // SAMPLES_PER_BACKUP}; memory {total('memory') / MIB:.0f} MiB, "
        f"descriptors {total('descriptors')}, files {total('files')}, series {total('metric series')}, "
        f"objects {total('objects')}, database {total('size') / MIB:.1f} MiB"
    )


class Players:
    """In each visit, a regular and a new guest meet in new rooms. One logs out, and the other vanishes."""

    def __init__(self, world: World, *, has_leaks: bool) -> None:
        self.stopping = threading.Event()
        self.logins = 0
        self._gateways = cycle(world.gateways)
        self._has_leaks = has_leaks

    def play(self) -> None:
        """Make visits until `stopping` is set. Raises if a request fails."""
        keys = (key for key in map("key-{:043}".format, count()) if _is_chosen("user", player_of(key)))
        regulars, tables, lobbies = cycle(list(islice(keys, REGULARS))), _rooms("table:"), _rooms("lobby-")
        while not self.stopping.wait(VISIT_INTERVAL_S - time.monotonic() % VISIT_INTERVAL_S):
            table, lobby = next(tables), next(lobbies)
            with Line(next(self._gateways)) as regular, Line(next(self._gateways)) as guest:
                self._enter(regular, next(regulars), table, lobby)
                self._enter(guest, next(keys), table, lobby)
                if self._has_leaks:
                    _call(guest, "soak.leak")
                _call(regular, "logout")

    def _enter(self, line: Line, key: str, table: str, lobby: str) -> None:
        _call(line, "login", token=key)
        self.logins += 1
        _call(line, "soak.pay", id=1)
        _call(line, "room.join", id=2, room=table)
        _call(line, "room.join", id=3, room=lobby)
        _call(line, "room.send", id=4, room=lobby, text="hello")
        line.ask({"msg": f"soak.unknown{self.logins}", "id": 5})  # must not become a metric's label


def _call(line: Line, method: str, **fields: Any) -> None:
    reply = line.ask({"msg": method, **fields})
    assert reply["status"] == 0, f"{method} has failed: {reply}"


def _rooms(prefix: str) -> Iterator[str]:
    return (name for number in count() if _is_chosen("room", name := f"{prefix}{number}"))


def _is_chosen(kind: str, name: str) -> bool:
    return partition_of(named_id(kind, name)) % PARTITION_STEP == 0


if __name__ == "__main__":
    sys.exit(main())
