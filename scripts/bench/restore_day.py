"""Compares the restore of a full backup with that of a day's last moment. Prints a table as Markdown.

    .venv/bin/python scripts/bench/restore_day.py [--objects 1027000]

The game data is that of `million`, on three nodes, and the backup job writes its full backup. This script
continues the job's chain with the most files that a moment can need: 23 hourly increments and 359 steps. Each
hour changes another random 2 % of the objects, and each step a twentieth of the last hour's. Their positions
are a millisecond apart, so that all are in the past.

Both restores run `up --from` with local files and an empty state directory, until the game is served.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import random
import runpy
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgpack
import psutil
import side_by_side
from msgspec.structs import replace
from side_by_side import cs_cluster

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.repository import open_repository
from connserver.admin.backup.series import Series
from connserver.protocol.ids import format_oid, from_bigint, to_bigint
from connserver.storage.increment_file import read_increment, write_increment

MILLION = runpy.run_path(str(Path(__file__).with_name("million")))
say = MILLION["say"]
HOURS = 23
STEPS = 359
POLL_INTERVAL_S = 0.2
BACKUP_TIMEOUT_S = 300


def catalog_of(backups: Path) -> Catalog:
    return open_repository(str(backups), None).catalog()


def write_full_backup(file: Path, backups: Path) -> None:
    settings = file.read_text()
    file.write_text(f'{settings}\n[backup]\nevery_hours = 24\ndirectory = "{backups}"\n')
    backups.mkdir(0o700)
    with side_by_side.cluster(file):
        deadline = time.monotonic() + BACKUP_TIMEOUT_S
        while not any(moment.base for moment in catalog_of(backups).moments):
            if time.monotonic() > deadline:
                raise TimeoutError(f"no backup was written within {BACKUP_TIMEOUT_S} s")
            time.sleep(POLL_INTERVAL_S)
    file.write_text(settings)


def write_day(backups: Path, players: int, objects: int) -> dict[str, int]:
    """Write the increments, and return the final level of a thing from the first and from the last one."""
    things = [
        (to_bigint(oid), fields)
        for oid, kind, fields in MILLION["world"](players, objects)
        if kind == "thing"
    ]
    end = catalog_of(backups).moment_at(None).end
    series = Series(end.cluster, "", end.cluster_id)
    header, _ = read_increment(backups / end.name)
    choices = random.Random(1)
    hours = [choices.sample(things, objects // 50) for _ in range(HOURS + 1)]
    steps = [choices.sample(hours[-1], objects // 1_000) for _ in range(STEPS)]
    files = [(series.merged_name, changed) for changed in hours[:-1]]
    files += [(series.step_name, changed) for changed in steps]
    levels = {}
    for level, (name, changed) in enumerate(files, 2):
        header = replace(header, first=header.last, last=header.last + 1, between=())
        rows = []
        for oid, fields in changed:
            rows.append((oid, "thing", 1, msgpack.packb(fields | {"level": level, "wear": choices.random()})))
            levels[oid] = level
        with (backups / name(header.chain, header.first, header.last)).open("xb") as stream:
            write_increment(stream, header, sorted(rows))
    say(f"{len(levels):,} objects have changed")
    return {format_oid(from_bigint(oid)): levels[oid] for oid, _ in (hours[0][0], steps[-1][0])}


def resident_bytes(*, recursive: bool) -> int:
    total = 0
    for process in psutil.Process().children(recursive=recursive):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += process.memory_info().rss
    return total


def restore(file: Path, source: Path, levels: dict[str, int]) -> tuple[float, str]:
    """Restore a backup, and check the levels of some things. Return the time and the peaks of memory."""
    shutil.rmtree(file.with_name("state"))
    command_peak = 0
    total_peak = 0
    began = time.monotonic()
    try:
        with ThreadPoolExecutor() as pool:
            command = pool.submit(cs_cluster, file, "up", "--from", str(source), "--detach", "--yes")
            while not command.done():
                time.sleep(POLL_INTERVAL_S)
                command_peak = max(command_peak, resident_bytes(recursive=False))
                total_peak = max(total_peak, resident_bytes(recursive=True))
        command.result()
        seconds = time.monotonic() - began
        for oid, level in levels.items():
            if json.loads(cs_cluster(file, "object", "show", oid))["fields"]["level"] != level:
                raise RuntimeError(f"the object {oid} was not restored with level {level}")
    finally:
        cs_cluster(file, "down", check=False)
    return seconds, f"{command_peak / 1e6:,.0f} / {total_peak / 1e6:,.0f} MB"


def run(file: Path, objects: int) -> None:
    players = objects * 100 // 1_027
    backups = file.with_name("backups")
    say("writing the objects")
    with side_by_side.cluster(file):
        MILLION["seed"](file, players, objects)
    say("writing the full backup")
    write_full_backup(file, backups)
    say("writing a day of changes")
    levels = write_day(backups, players, objects)
    catalog = catalog_of(backups)
    moment = catalog.moment_at(None)
    variants = (
        ("The full backup", backups / moment.full, [moment.full], dict.fromkeys(levels, 1)),
        ("The day's last moment", backups, catalog.files_of(moment), levels),
    )
    print(f"| {objects:,} objects | Files | Time until served | Peak memory: the command / all processes |")
    print("|---|---|---|---|", flush=True)
    baseline_s = 0.0
    for title, source, names, expected in variants:
        seconds, memory = restore(file, source, expected)
        baseline_s = baseline_s or seconds
        size = sum((backups / name).stat().st_size for name in names)
        files = f"{len(names)}, {size / 1e6:.1f} MB"
        print(
            f"| {title} | {files} | {seconds:.1f} s ({seconds / baseline_s:.2f} ×) | {memory} |", flush=True
        )


def main() -> None:
    """Measure, and print each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--objects", type=int, default=1_027_000, help="at least 1,000; default: %(default)s")
    parser.add_argument("--port", type=int, default=9_880, help="the first of three; default: %(default)s")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="cs-day-") as name:
        Path(name).chmod(0o711)  # under root, PostgreSQL runs as another user
        run(MILLION["write_game"](Path(name), options.port), options.objects)


if __name__ == "__main__":
    main()
