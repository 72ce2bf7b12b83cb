"""The archiver's machine: after each event, what it does and reports."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

import msgpack
import pytest

from connserver.cluster.messages import Cause, Image
from connserver.limits import ARCHIVE_LAGGING_MS, ARCHIVE_RETRY_MS, ARCHIVE_ROW_BYTES
from partition.archive.machine import DEFER_S, ArchiveMachine, Phase
from partition.archive.outcomes import (
    Action,
    Behind,
    Close,
    Deposed,
    Down,
    Finish,
    Flushed,
    GroupRow,
    Open,
    Outcome,
    Overflowed,
    RoundBegan,
    WentBack,
    Woke,
    Write,
)
from partition.objects.groups import GROUPS, GROUPS_LOCAL
from partition.objects.rounds import ROUND, ROUND_LOCAL
from partition.objects.schema.kinds import TRANSIENT


def image(oid: int, data: bytes | None = b"x") -> Image:
    return Image(oid, "thing", 1, data)


class Story:
    """A machine and its clock; every step checks the invariants."""

    def __init__(
        self, *, archived_op: int = 0, limit: int = 1 << 20, idle_s: float = inf, history: bool = False
    ) -> None:
        self.now = 100.0
        self.machine = ArchiveMachine(
            era=1,
            view=3,
            archived_op=archived_op,
            interval_ms=200,
            dirty_limit=limit,
            idle_s=idle_s,
            history=history,
        )

    def do(self, what: Callable[[ArchiveMachine], object]) -> list[Outcome]:
        what(self.machine)
        self.machine.check_invariants()
        said, self.machine.reports = self.machine.reports, []
        return said

    def add(self, op: int, *images: Image) -> list[Outcome]:
        return self.do(lambda machine: machine.add(op, images, self.now))

    def decide(self) -> Action | None:
        action = self.machine.decide(self.now)
        self.machine.check_invariants()
        return action

    def opened(self, row: GroupRow | None) -> list[Outcome]:
        return self.do(lambda machine: machine.opened(row, self.now))

    def lead(self, archived_op: int = 0, view: int = 3) -> list[Outcome]:
        """Promote the machine and connect it to an archive with everything up to `archived_op`."""
        self.machine.promote(view, self.now)
        assert self.decide() == Open()
        return self.opened(GroupRow(1, view, archived_op))

    def write(self) -> Write:
        """The write that is due after the interval."""
        self.now += 0.2
        action = self.decide()
        assert isinstance(action, Write), action
        return action

    @property
    def state(self) -> str:
        return self.machine.status(self.now).state


def contents(write: Write) -> dict[int, bytes | None]:
    return {image.oid: image.data for image in write.images}


def test_a_backup_buffers_without_connecting() -> None:
    story = Story()
    story.add(1, image(7))
    story.now += 10
    assert story.decide() is None
    assert story.machine.wakes_at() is None
    assert story.state == "standby"


def test_images_of_an_interval_are_batched_into_one_write() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7, b"one"), image(8))
    story.now += 0.1
    story.add(2, image(7, b"two"), image(8, None))
    story.add(3)
    assert story.decide() is None
    assert story.machine.wakes_at() == pytest.approx(100.2)
    story.now = 100.21
    write = story.decide()
    assert isinstance(write, Write)
    assert (write.op, write.view, write.expected_op, write.whole) == (3, 3, 0, False)
    assert contents(write) == {7: b"two", 8: None}
    assert story.do(lambda machine: machine.written()) == [Flushed(3)]
    assert story.machine.status(story.now).lag_ops == 0
    assert story.machine.wakes_at() is None


def test_snapshots_of_transient_fields_alone_are_written_rarely_and_do_not_count_as_lag() -> None:
    story = Story(history=True)
    story.lead()
    writes = []
    for op in range(1, 51):
        story.add(op, Image(7, TRANSIENT, 1, bytes([op])))
        story.now += 0.4
        assert story.state == "ok"
        if isinstance(write := story.decide(), Write):
            writes.append(write)
            story.do(lambda machine: machine.written())
    assert [(write.op, write.causes) for write in writes] == [(13, []), (26, []), (39, [])]


@pytest.mark.parametrize("is_awaited", [False, True])
def test_deferred_snapshots_are_written_with_the_next_change_or_when_awaited(is_awaited: bool) -> None:
    story = Story()
    story.lead()
    story.add(1, Image(7, TRANSIENT, 1, b"one"))
    assert story.machine.wakes_at() == story.now + DEFER_S
    story.now += 1
    if is_awaited:
        story.machine.stop_deferring(story.now)
    else:
        story.add(2, image(8))
    story.add(story.machine.head + 1, Image(7, TRANSIENT, 1, b"two"))
    assert contents(story.write())[7] == b"two"


def test_a_split_is_written_at_once() -> None:
    story = Story()
    story.lead()
    story.add(1, image(1))
    assert story.decide() is None
    story.add(2, Image(GROUPS_LOCAL, GROUPS, 1, b""))
    assert isinstance(story.decide(), Write)


def test_operations_added_during_a_write_are_in_the_next_one() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7, b"one"))
    first = story.write()
    story.add(2, image(7, b"two"))
    assert story.decide() is None
    assert contents(first) == {7: b"one"}
    story.do(lambda machine: machine.written())
    assert story.machine.status(story.now).lag_ops == 1
    second = story.write()
    assert (second.op, second.expected_op, contents(second)) == (2, 1, {7: b"two"})


def test_causes_are_written_once_with_their_operations() -> None:
    story = Story(history=True)
    story.lead()
    causes = [[Cause(bytes([op]) * 16, 0, 5.0, 0, "", "tick", [image(7)], [])] for op in range(4)]
    for op in (1, 2):
        story.do(lambda machine, op=op: machine.add(op, [image(7)], story.now, causes[op]))  # type: ignore[misc]
    assert story.write().causes == [(1, causes[1]), (2, causes[2])]
    story.do(lambda machine: machine.add(3, [image(7)], story.now, causes[3]))
    story.do(lambda machine: machine.failed("the answer was lost", story.now))
    story.now += 1
    assert story.decide() == Open()
    story.opened(GroupRow(1, 3, 2))
    assert story.write().causes == [(3, causes[3])], "PostgreSQL has the others"


def test_a_change_without_a_cause_is_a_gap_in_the_history() -> None:
    story = Story(history=True)
    story.lead()
    story.add(1, Image(9, "cs.session", 1, b"x"))
    story.add(2, image(7))
    assert story.write().causes == [(2, None)]
    story.do(lambda machine: machine.written())
    story.do(lambda machine: machine.readd_all(2, [image(7)], story.now))
    assert story.write().causes == [(2, None)], "it is not known how these objects were before"


CAUSES = [Cause(bytes(16), 0, 5.0, 0, "", "tick", [image(7)], [])]


def test_a_new_database_gets_the_causes_that_the_former_one_lacks() -> None:
    story = Story(archived_op=5, history=True)
    story.machine.add(6, [image(7)], story.now, CAUSES)
    assert story.lead(archived_op=0) == [WentBack(0)]
    story.machine.readd_all(6, [image(7)], story.now)
    story.machine.add(7, [image(7)], story.now, CAUSES)
    assert story.write().causes == [(5, None), (6, CAUSES)]
    story.machine.written()
    assert story.write().causes == [(7, CAUSES)]


@pytest.mark.parametrize(
    ("replayed", "expected"), [((8, 9), [(7, None), (8, CAUSES), (9, CAUSES)]), ((8,), [(9, None)])]
)
def test_a_restarted_worker_takes_the_causes_from_the_log(replayed, expected) -> None:
    story = Story(history=True)
    story.machine.readd_all(9, [image(7)], story.now)
    for op in replayed:
        story.machine.add_causes(op, {"thing"}, CAUSES)
    story.lead()
    assert story.write().causes == expected


def test_causes_that_exceed_the_memory_leave_a_gap() -> None:
    story = Story(history=True, limit=3_000)
    for op in range(1, 20):
        story.do(lambda machine, op=op: machine.add(op, [image(7)], story.now, CAUSES))
    story.lead()
    story.machine.readd_all(19, [image(7)], story.now)
    assert story.write().causes[0][1] is None


def test_operations_must_be_added_once_and_in_order() -> None:
    story = Story(archived_op=5)
    for op in (5, 7):
        with pytest.raises(ValueError, match="in order"):
            story.add(op)
    story.add(6)


def test_a_failed_write_is_repeated_with_later_operations() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7, b"one"), image(8, b"one"))
    story.write()
    story.add(2, image(8, b"two"))
    assert story.do(lambda machine: machine.failed("gone", story.now)) == [Down("gone")]
    assert story.state == "down"
    assert story.machine.status(story.now).error == "gone"
    story.now += 0.1
    assert story.decide() == Open()
    assert story.opened(GroupRow(1, 3, 0)) == []
    assert story.state == "ok"
    assert contents(story.write()) == {7: b"one", 8: b"two"}


def test_retries_back_off_and_an_outage_is_reported_once() -> None:
    story = Story()
    story.machine.promote(3, story.now)
    waits, said = [], []
    for _ in range(9):
        assert story.decide() == Open()
        said += story.do(lambda machine: machine.failed("gone", story.now))
        assert story.decide() is None
        wakes_at = story.machine.wakes_at()
        assert wakes_at is not None
        waits.append(round((wakes_at - story.now) * 1000))
        story.now = wakes_at + 0.001  # floats
    assert (waits[0], waits[1], waits[-1]) == (
        ARCHIVE_RETRY_MS[0],
        2 * ARCHIVE_RETRY_MS[0],
        ARCHIVE_RETRY_MS[1],
    )
    assert said == [Down("gone")]
    assert story.decide() == Open()
    story.opened(GroupRow(1, 3, 0))
    assert story.do(lambda machine: machine.add(1, [image(1)], story.now)) == []
    story.write()
    assert story.do(lambda machine: machine.failed("again", story.now)) == [Down("again")], "a new outage"


def test_a_commit_whose_answer_was_lost_is_found_in_the_row() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.write()
    story.add(2, image(8))
    story.do(lambda machine: machine.failed("connection lost", story.now))
    story.now += 1
    assert story.decide() == Open()
    assert story.opened(GroupRow(1, 3, 1)) == [Flushed(1)]
    assert contents(story.write()) == {8: b"x"}


def test_an_archiver_fenced_by_a_newer_view_stops_writing() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.write()
    assert story.do(lambda machine: machine.refused(GroupRow(1, 4, 1), story.now)) == [Deposed(4, 1)]
    assert story.decide() == Close()
    assert story.state == "deposed"
    story.now += 10
    assert story.decide() is None
    story.machine.archived_by_primary(1)
    assert story.machine.status(story.now).dirty_objects == 0


@pytest.mark.parametrize("row", [GroupRow(2, 1, 0), GroupRow(1, 4, 0)])
def test_era_and_view_are_checked_before_the_first_write(row: GroupRow) -> None:
    story = Story()
    story.machine.promote(3, story.now)
    story.decide()
    assert story.opened(row) == [Deposed(row.view, row.era)]
    assert story.decide() == Close()


def test_nothing_is_written_until_the_row_has_the_era() -> None:
    """PostgreSQL was restored from a backup; a gossip process then raises its era to that of the log."""
    story = Story(archived_op=5)
    story.lead(archived_op=5)
    story.machine.era = 2
    story.add(6, image(7))
    story.write()
    assert story.do(lambda machine: machine.refused(GroupRow(1, 0, 3), story.now)) != []
    assert story.state == "down" and "era 1" in story.machine.status(story.now).error
    story.now += 60
    assert story.decide() == Open()
    assert story.opened(GroupRow(2, 0, 3)) == [WentBack(3)]


def test_a_refused_write_without_a_newer_view_is_repeated() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.add(2, image(8))
    story.write()
    assert story.do(lambda machine: machine.refused(GroupRow(1, 2, 0), story.now)) == []
    assert contents(story.write()) == {7: b"x", 8: b"x"}


def test_nothing_is_written_while_the_archive_is_ahead() -> None:
    story = Story()
    story.add(1, image(7))
    assert story.lead(archived_op=3) == [Behind(3)]
    story.add(2, image(7))
    story.add(3, image(9))
    story.now += 1
    assert story.decide() is None
    assert story.machine.status(story.now).dirty_objects == 0
    story.add(4, image(7, b"four"))
    write = story.write()
    assert (write.expected_op, contents(write)) == (3, {7: b"four"})


def test_a_backup_drops_what_the_primary_has_archived() -> None:
    story = Story()
    story.add(1, image(7))
    story.add(2, image(8))
    story.machine.archived_by_primary(1)
    story.lead(archived_op=1)
    write = story.write()
    assert (write.expected_op, contents(write)) == (1, {8: b"x"})


def test_an_archive_that_went_back_is_written_again() -> None:
    story = Story(archived_op=10)
    story.add(11, image(7))
    assert story.lead(archived_op=4) == [WentBack(4)]
    story.now += 1
    assert story.decide() is None, "nothing is written before everything is here"
    story.add(12, image(8))
    story.do(lambda machine: machine.readd_all(12, [image(7), image(8)], story.now))
    write = story.decide()
    assert isinstance(write, Write)
    assert (write.op, write.whole, contents(write)) == (12, True, {7: b"x", 8: b"x"})
    assert story.do(lambda machine: machine.written()) == [Flushed(12)]
    assert story.machine.archived == 12


def test_a_write_notices_that_the_archive_went_back() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.write()
    story.do(lambda machine: machine.written())
    story.add(2, image(8))
    story.write()
    assert story.do(lambda machine: machine.went_back(0)) == [WentBack(0)]
    assert story.machine.status(story.now).lag_ops == 2


def test_a_failed_full_write_is_repeated_with_the_current_view() -> None:
    story = Story(archived_op=10)
    story.lead(archived_op=4)
    story.do(lambda machine: machine.readd_all(10, [image(7)], story.now))
    assert isinstance(story.decide(), Write)
    story.add(11, image(8))
    story.do(lambda machine: machine.failed("gone", story.now))
    assert story.lead(archived_op=4, view=6) == []
    write = story.write()
    assert (write.view, write.whole, contents(write)) == (6, True, {7: b"x"})
    story.do(lambda machine: machine.written())
    assert contents(story.write()) == {8: b"x"}


def test_too_many_images_are_dropped_and_the_group_is_requested_after_the_outage() -> None:
    story = Story(limit=3 * (ARCHIVE_ROW_BYTES + 1))
    story.machine.promote(3, story.now)
    story.decide()
    story.do(lambda machine: machine.failed("gone", story.now))
    for op in range(1, 6):
        assert story.add(op, image(op)) == []
    assert story.machine.status(story.now).lag_ops == 5
    story.now += 1
    assert story.decide() == Open()
    assert story.opened(GroupRow(1, 3, 0)) == [Overflowed(4)]
    assert story.add(6, image(6)) == []
    assert story.decide() is None
    story.do(lambda machine: machine.readd_all(6, [image(op) for op in range(1, 7)], story.now))
    assert isinstance(story.decide(), Write)


def test_an_overflow_is_settled_once_the_primary_has_archived_up_to_there() -> None:
    story = Story(limit=2 * (ARCHIVE_ROW_BYTES + 1))
    for op in range(1, 5):
        story.add(op, image(op))
    story.machine.archived_by_primary(3)
    assert story.lead(archived_op=3) == []
    assert contents(story.write()) == {4: b"x"}


def test_an_overflow_during_a_write_requests_the_group_after_it() -> None:
    story = Story(limit=2 * (ARCHIVE_ROW_BYTES + 1))
    story.lead()
    story.add(1, image(1))
    story.write()
    story.add(2, image(2))
    story.add(3, image(3))
    assert story.do(lambda machine: machine.written()) == [Flushed(1), Overflowed(3)]


def test_stopping_writes_the_remaining_images_first() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.machine.stop(story.now + 5)
    assert isinstance(story.decide(), Write)
    story.do(lambda machine: machine.written())
    assert story.decide() == Finish()
    assert story.machine.phase is Phase.FINISHED
    assert story.decide() is None
    assert story.state == "stopped"


def test_stopping_ends_in_time_though_postgresql_is_down() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.write()
    story.do(lambda machine: machine.failed("gone", story.now))
    story.machine.stop(story.now + 0.05)
    assert story.decide() is None
    assert story.machine.wakes_at() == pytest.approx(story.now + 0.05)
    story.now += 0.051
    assert story.decide() == Finish()


def test_a_backup_stops_at_once() -> None:
    story = Story()
    story.add(1, image(7))
    story.machine.stop(story.now + 5)
    assert story.decide() == Finish()


def test_a_missing_row_is_reported_as_an_outage() -> None:
    story = Story()
    story.machine.promote(3, story.now)
    story.decide()
    (said,) = story.opened(None)
    assert isinstance(said, Down)
    assert "missing from partition_groups" in said.error


def test_lagging_depends_on_time_not_on_the_number_of_operations() -> None:
    story = Story()
    story.lead()
    for op in range(1, 1000):
        story.add(op, image(7))
    story.write()
    assert story.state == "ok"
    story.now += ARCHIVE_LAGGING_MS / 1000
    assert story.state == "lagging"
    story.do(lambda machine: machine.written())
    assert story.state == "ok"


def test_a_demoted_primary_disconnects_and_keeps_collecting() -> None:
    story = Story()
    story.lead()
    story.add(1, image(7))
    story.machine.demote()
    assert story.decide() == Close()
    story.add(2, image(8))
    assert story.state == "standby"
    with pytest.raises(ValueError, match="older"):
        story.machine.promote(2, story.now)
    story.lead(view=6)
    assert contents(story.write()) == {7: b"x", 8: b"x"}


def test_a_primary_promoted_again_requests_the_group_again() -> None:
    story = Story(archived_op=10)
    assert story.lead(archived_op=4) == [WentBack(4)]
    story.machine.demote()
    assert story.do(lambda machine: machine.promote(6, story.now)) == [WentBack(4)]


def test_a_group_enters_the_round_stored_in_postgresql() -> None:
    story = Story()
    story.lead()
    assert story.do(lambda machine: machine.current_round(1, story.now)) == [RoundBegan(1)]
    assert story.do(lambda machine: machine.current_round(1, story.now)) == []
    story.add(1, image(7, b"one"))
    story.add(2, Image(ROUND_LOCAL, ROUND, 1, msgpack.packb({"round": 1})), image(7, b"two"))
    first = story.write()
    assert (first.op, first.round, contents(first)) == (1, 0, {7: b"one"})
    story.do(lambda machine: machine.written())
    second = story.decide()
    assert isinstance(second, Write), "the rest of what was due follows at once"
    assert (second.op, second.round, contents(second)[7]) == (2, 1, b"two")
    story.do(lambda machine: machine.written())
    assert story.do(lambda machine: machine.current_round(1, story.now)) == []


def test_a_world_that_stays_incomplete_is_reported() -> None:
    story = Story()
    story.lead()
    for lacks, seconds, state in (
        ("as of 1", 59, "ok"),
        ("as of 2", 59, "ok"),
        ("as of 2", 2, "behind"),
        ("", 1, "ok"),
    ):
        story.do(lambda machine, lacks=lacks: machine.current_round(0, story.now, lacks))  # type: ignore[misc]
        story.now += seconds
        assert story.state == state


def test_an_idle_archiver_disconnects_until_something_changes() -> None:
    story = Story(idle_s=60)
    story.lead()
    story.add(1, image(7))
    story.now += 60
    assert isinstance(story.decide(), Write), "first, everything is written"
    story.do(lambda machine: machine.written())
    story.do(lambda machine: machine.current_round(1, story.now))
    story.now += 59
    assert story.decide() is None
    story.now += 1
    assert story.decide() == Close()
    assert (story.decide(), story.machine.wakes_at(), story.state) == (None, None, "ok")
    story.add(2, image(7))
    assert story.machine.wakes_at() is not None and story.decide() == Open()
    assert story.opened(GroupRow(1, 3, 1)) == [Woke()]
    assert contents(story.write()) == {7: b"x"}


def test_an_archiver_stays_connected_while_the_world_is_incomplete() -> None:
    story = Story(idle_s=60)
    story.lead()
    story.do(lambda machine: machine.current_round(0, story.now, "as of 1"))
    story.now += 100
    assert story.decide() is None
    for said in ([Woke()], []):  # others may have disconnected too early
        assert story.do(lambda machine: machine.current_round(0, story.now, "as of 1")) == said
    story.do(lambda machine: machine.current_round(0, story.now))
    assert story.decide() == Close()


def test_an_idle_archiver_connects_when_it_is_promoted_again() -> None:
    story = Story(idle_s=60)
    story.lead()
    story.now += 60
    assert story.decide() == Close()
    story.machine.demote()
    assert story.lead(view=4) == []


def test_replaced_images_do_not_overflow_the_buffer() -> None:
    story = Story(limit=1_000)
    story.lead()
    for op in range(1, 20):
        assert story.add(op, image(7, bytes([op]))) == []
    assert story.write().images == [image(7, bytes([19]))]
