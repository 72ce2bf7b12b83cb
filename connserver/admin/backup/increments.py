"""Writes increments into a backup directory: a step for each cut of the change log, and one for each hour."""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from connserver.admin.backup.catalog import Catalog, coverage, uncovered
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.integrity import verify_header
from connserver.admin.backup.names import Increment
from connserver.admin.backup.retention import HOUR_S
from connserver.admin.backup.series import CLOCK_TOLERANCE_S, Series
from connserver.storage import change_log
from connserver.storage.connection import Bounds, connect, storage_errors
from connserver.storage.increment_file import Position, Row, merge_increments, write_increment
from connserver.util.files import replacing

MERGE_DELAY_S: Final = 60
"""An hour is merged this long after its end, when its last marks have arrived."""
SPACE_CHECK_ROWS: Final = 1_000


class Step(NamedTuple):
    """The result of a cut. `names` are the new files, and `lag_s` is the age of their data.

    A step that `starts_over` does not continue the previous one, so it needs a new full backup.
    """

    position: Position
    names: list[str]
    lag_s: float
    starts_over: bool
    has_marks: bool = False


def last_position(directory: BackupDirectory) -> Position | None:
    """Return where the directory's increments end, in the chain that was written to last."""
    chains = directory.catalog().chains.values()
    ends = [chain[-1] for chain in chains if chain[-1].cluster_id == directory.series.short_id]
    # A clock that was ahead has left a chain that ends in the future.
    current = [end for end in ends if end.time <= time.time() + CLOCK_TOLERANCE_S] or ends
    if not current:
        return None
    last = max(current, key=lambda end: end.last)
    return Position(last.chain, last.last)


def write_step(
    dsn: str,
    directory: BackupDirectory,
    previous: Position | None,
    *,
    force: bool = False,
    label: str = "",
    bounds: Bounds = change_log.BOUNDS,
) -> Step:
    """Write what has changed since `previous`, and the marks that any machine has set since then."""
    series = directory.series
    directory.create()
    directory.require_space()
    with connect(dsn, "backup", bounds) as connection, ExitStack() as stack:
        with storage_errors(dsn):
            cut = change_log.begin_cut(connection, series.cluster_id, previous, force=force, label=label)
        header = cut.header
        if header is None:
            assert previous is not None
            return Step(previous, [], cut.lag_s, starts_over=False)
        name = series.step_name(header.chain, header.first, header.last)
        stream = stack.enter_context(replacing(directory.path / name))
        with storage_errors(dsn), closing(change_log.changed_rows(connection, header)) as rows:
            write_increment(stream, header, _while_space_lasts(rows, directory))
            # Before the file appears: no step could continue from a cut that the log does not have.
            connection.execute("COMMIT")
    marks = [directory.write_mark(position, text) for position, text in cut.labels.items()]
    starts_over = header.first == header.last
    return Step(
        Position(header.chain, header.last), [name, *marks], cut.lag_s, starts_over, has_marks=bool(marks)
    )


def _while_space_lasts(rows: Iterable[Row], directory: BackupDirectory) -> Iterator[Row]:
    for number, row in enumerate(rows, 1):
        if number % SPACE_CHECK_ROWS == 0:
            directory.require_space()
        yield row


def unmerged_hours(catalog: Catalog, now: float) -> Iterator[list[Increment]]:
    """Yield the steps of each past hour that has not been merged.

    An hour is divided at its marks, so that they stay exact when the steps expire, and at its gaps.
    """
    marks = [mark.time for mark in catalog.marks]
    end = (now - MERGE_DELAY_S) // HOUR_S * HOUR_S

    def part(covered: tuple[Increment, int]) -> tuple[float, int, int]:
        step, covered_from = covered
        return step.time // HOUR_S, bisect_left(marks, step.time), covered_from

    for increments in catalog.chains.values():
        merged = [each for each in increments if each.is_merged]
        steps = uncovered((each for each in increments if each.time < end), merged)
        for _, group in groupby(coverage(steps), key=part):
            yield [step for step, _ in group]


def merge_steps(folder: Path, steps: list[Increment]) -> None:
    """Write consecutive steps as one increment. Raises DamagedFile."""
    last = steps[-1]
    series = Series(last.cluster, "", last.cluster_id)
    file = folder / series.merged_name(last.chain, min(step.first for step in steps), last.last)
    for step in steps:
        verify_header(folder, step)
    with replacing(file) as stream:
        merge_increments(stream, [folder / step.name for step in steps], file.parent)
