"""Measures PostgreSQL's cost of storing changed objects, with one partition group and with several.

    python scripts/bench/archive.py [--objects 100000] [--writes 100]

An archiver writes 500 changed objects at a time. With several groups the changes go to `newer` first, and
every fifth write ends a round, which moves them to `objects`. Prints PostgreSQL's CPU time and WAL bytes per
changed object, and the longest move.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path
from uuid import uuid4

import psutil

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from connserver.cluster.messages import Cause, Image, Patch
from connserver.protocol.ids import even_groups, object_id
from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.schema import ensure_schema
from partition.archive import rounds, sql
from partition.archive.outcomes import Write

CHANGES = 500
WRITES_PER_ROUND = 5
FIRST = 2 * WRITES_PER_ROUND + 1
"""The first measured write. Earlier ones move the initial objects."""
BYTES = 320


def causes_of(images: list[Image]) -> list[Cause]:
    """For each image, a call that changed one of its numbers."""
    return [
        Cause(uuid4().bytes, 0, time.time(), image.oid, "player", "trade.buy", [],
              [Patch(image.oid, BYTES, 1 << 31, [100], [1], [b"x"])])
        for image in images
    ]  # fmt: skip


def measure(dsn: str, groups: int, objects: int, writes: int, *, history: bool = False) -> str:
    """Write to the archive of a new cluster with the given number of groups, and return the figures."""
    ensure_schema(dsn, f"bench{groups}", groups)
    connection = ArchiveAccess(dsn, "c" * 16, has_log=True).connect("bench", sql.WHOLE_BOUNDS)
    dice, spent, longest = random.Random(1), 0.0, 0.0
    first = even_groups(groups).partitions(0)[0]

    def images(ids: range | list[int]) -> list[Image]:
        return [Image(object_id(first, number), "player", 1, os.urandom(BYTES)) for number in ids]

    def used() -> tuple[float, int]:
        times = psutil.Process(connection.info.backend_pid).cpu_times()
        position = connection.execute("SELECT pg_current_wal_lsn() - '0/0'").fetchone()
        assert position is not None
        return times.user + times.system, int(position[0])

    for op in range(FIRST + writes):
        if op == FIRST:
            connection.execute("VACUUM")
            before = used()
        number = op // WRITES_PER_ROUND + 1 if groups > 1 else 0
        changed = images(range(objects) if op == 0 else dice.sample(range(objects), CHANGES))
        causes = [(op + 1, causes_of(changed if op else []))] if history else None
        sql.write(connection, 0, 1, Write(op + 1, 1, op, changed, False, number, causes))
        for group in range(1, groups):
            sql.write(connection, group, 1, Write(op + 1, 1, op, [], False, number))
        if groups > 1 and op % WRITES_PER_ROUND == 0:
            connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
            began = time.perf_counter()
            rounds.advance(connection)
            if op >= FIRST:
                longest = max(longest, time.perf_counter() - began)
    after = used()
    size = connection.execute("SELECT pg_total_relation_size('history') / greatest(count(*), 1) FROM history")
    row = size.fetchone()
    assert row is not None
    connection.close()
    changes = writes * CHANGES
    spent, written = (after[0] - before[0]) / changes, (after[1] - before[1]) / changes
    more = f", {row[0]} bytes in the table `history`" if history else ""
    return (
        f"{spent * 1e6:.1f} µs of CPU, {written:.0f} bytes of log, longest move {longest * 1000:.0f} ms{more}"
    )


def main() -> None:
    """Measure with one group and with several."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--objects", type=int, default=100_000)
    parser.add_argument("--writes", type=int, default=100)
    options = parser.parse_args()
    for groups, history in ((1, False), (4, False), (4, True)):
        state = Path(tempfile.mkdtemp(prefix="connserver-bench-"))
        with StateLock(state) as lock:
            server = EmbeddedPostgres(state, lock=lock)
            try:
                found = measure(server.start(), groups, options.objects, options.writes, history=history)
                print(f"groups {groups}{' with history' if history else ''}:", found)
            finally:
                server.stop()
        shutil.rmtree(state)


if __name__ == "__main__":
    main()
