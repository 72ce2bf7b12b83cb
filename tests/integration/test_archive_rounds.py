"""Several groups in a real PostgreSQL: `objects` is always one consistent world."""

from __future__ import annotations

from functools import partial

import msgpack
import psycopg
import pytest

from connserver.admin.backup.write import refuse_refill
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.protocol.ids import even_groups, object_id, split_base_op
from connserver.protocol.records import replace
from connserver.storage.outbox_state import CURSOR, OUTBOX, OUTBOX_MESSAGE, find_partial_calls
from connserver.storage.ownership import ArchiveAccess, take_over
from connserver.storage.schema import ensure_schema
from connserver.storage.world import archived_world
from partition.archive import rounds, sql
from partition.archive.outcomes import Write
from partition.archive.sql import Written, open_snapshot
from partition.objects.groups import GROUPS as GROUPS_KIND
from partition.objects.groups import GROUPS_LOCAL
from partition.objects.rounds import ROUND, ROUND_LOCAL

pytestmark = pytest.mark.integration
GROUPS = 3
access = partial(ArchiveAccess, cluster_id="c" * 16, has_log=True)


class Groups:
    """Writes entries of several groups, as their archivers do."""

    def __init__(self, dsn: str) -> None:
        ensure_schema(dsn, "demo", GROUPS)
        self.dsn = dsn
        self.connection = access(dsn).connect("test", sql.WRITE_BOUNDS)
        self.ops = [0] * GROUPS

    def write(self, group: int, round_: int, *images: Image, whole: bool = False) -> int:
        self.ops[group] += 1
        order = Write(self.ops[group], 1, 0, images, whole, round_)
        written = sql.write(self.connection, group, 1, order)
        assert isinstance(written, Written), written
        return written.round

    def thing(self, group: int, local: int, text: str | None) -> Image:
        data = None if text is None else msgpack.packb({"text": text})
        return Image(object_id(even_groups(GROUPS).partitions(group)[0], local), "thing", 1, data)

    def enter(self, round_: int) -> None:
        """All groups write that they are in this round."""
        for group in range(GROUPS):
            self.write(group, round_, self.round(group, round_))

    def round(self, group: int, round_: int) -> Image:
        oid = object_id(even_groups(GROUPS).partitions(group)[0], ROUND_LOCAL)
        return Image(oid, ROUND, 1, msgpack.packb({"round": round_}))

    def advance(self) -> int:
        """Begin the next round without waiting for its time; returns it, or 0 if it cannot begin."""
        before = sql.current_round(self.connection)
        self.connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
        number = rounds.advance(self.connection).round
        return number if number != before else 0

    def world(self) -> set[str]:
        """The texts of all things in `objects`."""
        with psycopg.connect(self.dsn) as reader:
            rows = reader.execute("SELECT data FROM objects WHERE kind = 'thing'").fetchall()
        return {msgpack.unpackb(data)["text"] for (data,) in rows}

    def newest(self, group: int) -> set[str]:
        """The texts that a worker of this group loads."""
        with open_snapshot(access(self.dsn), group) as snapshot:
            images = [image for batch in snapshot.batches() for image in batch if image.kind == "thing"]
        return {msgpack.unpackb(image.data or b"")["text"] for image in images}


@pytest.fixture
def groups(postgres: str) -> Groups:
    return Groups(postgres)


def test_a_round_is_complete_when_all_groups_have_left_it(groups: Groups) -> None:
    groups.write(0, 1, groups.thing(0, 1, "a"), groups.thing(0, 2, "b"))
    groups.write(1, 1, groups.thing(1, 1, "c"))
    assert groups.advance() == 0, "group 2 is in no round yet"
    groups.enter(1)
    assert groups.advance() == 2
    assert groups.world() == set(), "round 1 may go on in some groups"
    groups.write(0, 1, groups.thing(0, 1, "a2"))
    groups.write(0, 2, groups.thing(0, 1, "a3"), groups.thing(0, 2, None))
    groups.write(1, 2)
    assert groups.advance() == 0
    groups.enter(2)
    assert groups.advance() == 3
    assert groups.world() == {"a2", "b", "c"}
    assert (groups.newest(0), groups.newest(1)) == ({"a3"}, {"c"})
    groups.enter(3)
    assert groups.advance() == 4
    assert groups.world() == {"a3", "c"}


def test_no_round_begins_while_nothing_changes(groups: Groups) -> None:
    groups.write(0, 1, groups.thing(0, 1, "a"))
    for round_ in (1, 2, 3):
        groups.enter(round_)
        groups.advance()
    assert groups.world() == {"a"}
    assert [groups.advance() for _ in range(3)] == [0, 0, 0]


def test_a_lagging_group_is_reported(groups: Groups) -> None:
    groups.write(0, 1, groups.thing(0, 1, "a"))
    for round_ in (1, 2):
        groups.enter(round_)
        groups.advance()
    groups.write(0, 3, groups.thing(0, 1, "b"))
    groups.write(1, 3)
    groups.connection.execute("UPDATE cluster SET complete_at = '2026-01-02 03:04:05+00'")
    lacks = rounds.advance(groups.connection).lacks
    assert lacks.endswith("is from 2026-01-02 03:04:05 UTC, because group 2 has not been archived since")


def test_a_fully_rewritten_group_skips_earlier_rounds(groups: Groups) -> None:
    groups.write(0, 1, groups.thing(0, 1, "old"), groups.thing(0, 2, "gone"), groups.thing(0, 3, "same"))
    groups.write(1, 1, groups.thing(1, 1, "there"))
    for round_ in (1, 2):
        groups.enter(round_)
        groups.advance()
    assert groups.world() == {"old", "gone", "same", "there"}
    groups.write(1, 2, groups.thing(1, 1, None))
    groups.write(1, 3, groups.thing(1, 2, "later"))
    state = groups.thing(0, 1, "new"), groups.thing(0, 3, "same"), groups.round(0, 3)
    groups.write(0, 3, *state, whole=True)
    assert groups.newest(0) == {"new", "same"}
    changed = groups.connection.execute("SELECT oid FROM newer WHERE kind <> %s", (ROUND,)).fetchall()
    assert len(changed) == 4, "what is stored already is not written again"
    groups.enter(3)
    assert groups.advance() == 4
    assert groups.world() == {"old", "gone", "same", "there"}, "group 0 is unknown at the end of round 2"
    groups.enter(4)
    assert groups.advance() == 5
    assert groups.world() == {"new", "same", "later"}


def test_all_groups_roll_back_to_a_consistent_cut(groups: Groups) -> None:
    """Group 0 sends a call to group 1, which executes it. Only group 1 is archived up to that point."""
    first = [even_groups(GROUPS).partitions(group)[0] for group in range(GROUPS)]
    cursor = Image(object_id(first[1], 0x2_0000), CURSOR, 1, msgpack.packb({"source": 0, "number": 1}))
    outbox = Image(object_id(first[0], 0x1_0001), OUTBOX, 1, msgpack.packb({"target": 1, "last": 1}))
    groups.write(0, 1, groups.thing(0, 1, "coin"))
    for round_ in (1, 2):
        groups.enter(round_)
        groups.advance()
    assert archived_world(groups.dsn).cut == []
    groups.write(1, 2, cursor, groups.thing(1, 1, "coin, given"))
    world = archived_world(groups.dsn)
    assert [(cut.source, cut.target, cut.count, cut.without) for cut in world.cut] == [(0, 1, 1, "cause")]
    assert world.complete_at
    groups.connection.close()
    with psycopg.connect(groups.dsn, autocommit=True) as reader:
        before = sql.current_round(reader)
        take_over(access(groups.dsn), None, [], back=True)
        assert sql.current_round(reader) > before, "even an idle group must write its round"
    assert [groups.newest(group) for group in range(GROUPS)] == [{"coin"}, set(), set()]
    assert archived_world(groups.dsn).cut == []
    again = access(groups.dsn).connect("test", sql.WRITE_BOUNDS)
    late = sql.write(again, 0, 1, Write(9, 1, 0, [outbox], False, 2))
    assert isinstance(late, sql.Refused), "an archiver from before cannot write"
    again.close()


def test_partially_executed_calls_are_detected() -> None:
    oid = [object_id(even_groups(GROUPS).partitions(group)[0], 7) for group in range(GROUPS)]
    kept = [
        (OUTBOX, oid[0], {"target": 1, "last": 5}),
        (OUTBOX_MESSAGE, oid[0], {"target": 1, "number": 5}),
        (OUTBOX_MESSAGE, oid[0], {"target": 1, "number": 4}),
        (OUTBOX, oid[2], {"target": 2, "last": 3}),
    ]

    def found(number: int) -> list[tuple[int, int, int, str]]:
        rows = [
            *kept,
            (CURSOR, oid[1], {"source": 0, "number": number}),
            (CURSOR, oid[2], {"source": 2, "number": 3}),
        ]
        return [
            (cut.source, cut.target, cut.count, cut.without)
            for cut in find_partial_calls(rows, even_groups(GROUPS))
        ]

    assert [found(number) for number in (3, 4, 5)] == [[], [], []]
    assert found(1) == [(0, 1, 2, "effect")]
    assert found(8) == [(0, 1, 3, "cause")]


def test_a_split_moves_the_last_partitions_to_the_new_group(postgres: str) -> None:
    ensure_schema(postgres, "demo", 1)
    connection = access(postgres).connect("test", sql.WRITE_BOUNDS)
    low, high = object_id(5, 1), object_id(60_000, 1)
    groups = Image(object_id(0, GROUPS_LOCAL), GROUPS_KIND, 1, msgpack.packb({"firsts": [0, 32_768]}))

    def write(group: int, op: int, round_: int, *images: Image, whole: bool = False, era: int = 1) -> None:
        assert isinstance(
            sql.write(connection, group, era, Write(op, 1, op - 1, images, whole, round_)), Written
        )

    def stored(group: int) -> tuple[int, set[int]]:
        with open_snapshot(access(postgres), group) as snapshot:
            return snapshot.archived_op, {image.oid for batch in snapshot.batches() for image in batch}

    write(0, 1, 0, Image(low, "thing", 1, b"1"))
    begin = split_base_op(1)
    new_groups = replace(groups, oid=object_id(32_768, GROUPS_LOCAL))
    write(0, 2, 2, Image(high, "thing", 1, b"2"), groups, new_groups)
    assert stored(0) == (2, {low, groups.oid}) and stored(1) == (begin, {high, new_groups.oid})
    assert sql.current_round(connection) == 2
    write(1, begin + 1, 2, Image(high, "thing", 1, None), era=2)
    write(0, 3, 2, Image(low, "thing", 1, b"3"), groups, whole=True)
    assert stored(0) == (3, {low, groups.oid}) and stored(1) == (begin + 1, {new_groups.oid})
    with pytest.raises(AssertionError, match="belongs to another group"):
        write(0, 4, 2, Image(high, "thing", 1, b"4"))


@pytest.mark.parametrize("whole", [False, True])
def test_a_successor_can_repeat_a_split_that_has_committed_late(postgres: str, whole: bool) -> None:
    ensure_schema(postgres, "demo", 1)
    groups = Image(object_id(0, GROUPS_LOCAL), GROUPS_KIND, 1, msgpack.packb({"firsts": [0, 32_768]}))
    moved = Image(object_id(60_000, 1), "thing", 1, b"old")
    split = [groups, replace(groups, oid=object_id(32_768, GROUPS_LOCAL)), moved]
    changed = replace(moved, data=b"new")
    begin = split_base_op(1)
    with access(postgres).connect("test", sql.WRITE_BOUNDS) as connection:
        sql.write(connection, 0, 1, Write(2, 1, 0, split, False, 2))
        sql.write(connection, 1, 2, Write(begin + 1, 1, begin, [changed], False, 2))
        assert isinstance(sql.write(connection, 0, 1, Write(3, 2, 0, split, whole, 2)), Written)
    with open_snapshot(access(postgres), 1) as snapshot:
        assert changed in [image for batch in snapshot.batches() for image in batch]


def test_the_refill_of_a_split_group_is_no_consistent_snapshot_and_no_backup(postgres: str) -> None:
    ensure_schema(postgres, "demo", 1)
    groups = Image(object_id(0, GROUPS_LOCAL), GROUPS_KIND, 1, msgpack.packb({"firsts": [0, 32_768]}))
    with access(postgres).connect("test", sql.WRITE_BOUNDS) as connection:
        sql.write(connection, 0, 1, Write(9, 1, 0, [groups], True, 7))
    assert not archived_world(postgres).complete_at  # or a restore could go back to the empty `objects`
    with pytest.raises(ClusterError, match="not finished refilling"):
        refuse_refill(postgres)


def test_a_session_keeps_its_idle_timeout_after_long_statements(groups: Groups) -> None:
    groups.connection.close()
    groups.connection = access(groups.dsn).connect("test", replace(sql.WRITE_BOUNDS, idle_ms=77_000))
    timeouts = "SELECT current_setting('idle_session_timeout'), current_setting('statement_timeout')"
    groups.write(0, 1, groups.thing(0, 1, "a"), whole=True)
    assert groups.connection.execute(timeouts).fetchone() == ("77s", "10s")
