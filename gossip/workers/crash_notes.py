"""Finds the crashes of workers that happened while no gossip process was running.

A worker records what it is running in a file (`connserver.cluster.activity_page`). At startup, a gossip
process finds the files of workers that have exited and renames them, because the group's next worker would
overwrite them. A renamed file is kept until its crash has been reported, even if this process crashes first.
"""

from __future__ import annotations

from pathlib import Path

from connserver.cluster.activity_page import WorkerCrash, read_crash


def unreported_crashes(pages_dir: Path, groups: int) -> list[WorkerCrash]:
    """Collect the unreported crashes. Call this before the process sends anything to a worker."""
    for path in pages_dir.glob("w-*.running"):
        crash = read_crash(path, _group_of(path))
        if crash is not None:
            path.replace(_renamed_path(pages_dir, crash))
    crashes = [read_crash(path, _group_of(path)) for path in sorted(pages_dir.glob("w-*.died"))]
    return [crash for crash in crashes if crash is not None and crash.group < groups]


def forget(pages_dir: Path, crash: WorkerCrash) -> None:
    """Delete the note of a crash that has been reported."""
    _renamed_path(pages_dir, crash).unlink(missing_ok=True)


def _renamed_path(pages_dir: Path, crash: WorkerCrash) -> Path:
    return pages_dir / f"w-{crash.group}.{crash.worker:016x}.died"


def _group_of(path: Path) -> int:
    return int(path.name.removeprefix("w-").partition(".")[0])
