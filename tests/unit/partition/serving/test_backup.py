"""The state of a backup while it applies the log."""

import random
from collections.abc import Sequence

import pytest

from connserver import Context, Object, Plugin
from connserver.cluster.codec import encode
from connserver.cluster.messages import Attach, Cause, Deliver, Entry, Image, OutputBatch, RecordedEntry
from connserver.protocol.ids import object_id
from connserver.protocol.model import pack
from partition.features.dispatcher import Dispatcher
from partition.kernel.suspects import SUSPECT, Suspects
from partition.loading.assembly import assemble
from partition.objects.store import Store
from partition.serving.backup import Backup

FIRST = 16_384


class Collected:
    """An archiver that notes what it is given."""

    def __init__(self) -> None:
        self.ops: list[int] = []
        self.images: list[Image] = []
        self.reflected: list[tuple[object, ...]] = []

    def add_causes(self, *operation: object) -> None:
        self.reflected.append(operation)

    def add(self, op: int, images: Sequence[Image], causes: list[Cause] | None = None) -> None:
        self.ops.append(op)
        self.images += images


def image(local: int, data: bytes | None) -> Image:
    return Image(object_id(FIRST, (1 << 20) + local), "thing", 1, data)


def said(op: int) -> list[OutputBatch]:
    return [OutputBatch(70, [[1]], [1], [0], [b"%d" % op])]


def entry(op: int, **more: list[list[int]]) -> bytes:
    return encode(Entry([image(op, b"\x80")], said(op), more.get("received", []), more.get("suspects", [])))


def entries(first: int, last: int, era: int = 1) -> Deliver:
    return Deliver(1, era, first, [entry(op) for op in range(first, last + 1)])


def started(applied: int) -> tuple[Backup, Collected]:
    archive = Collected()
    return Backup(Store(), FIRST, 1, applied, archive), archive


def bodies(backup: Backup, after: int = 0) -> list[bytes]:
    return [body for _, batch in backup.retained.after(70, after) for body in batch.bodies]


def test_entries_are_applied_in_order_archived_and_their_outputs_kept() -> None:
    backup, archive = started(10)
    assert backup.deliver(entries(11, 13))
    assert (backup.applied, backup.after, archive.ops) == (13, 13, [11, 12, 13])
    assert len(backup.store) == 3
    assert bodies(backup) == [b"11", b"12", b"13"]
    backup.check_invariants()


def test_only_the_outputs_of_entries_in_the_snapshot_are_used() -> None:
    backup, archive = started(10)
    assert backup.deliver(entries(8, 11))
    assert (backup.applied, archive.ops, len(backup.store)) == (11, [11], 1)
    assert bodies(backup) == [b"8", b"9", b"10", b"11"]


def test_a_log_that_was_truncated_meanwhile_continues_further_on() -> None:
    backup, archive = started(10)
    assert backup.deliver(entries(3, 5)) and not backup.deliver(entries(11, 12)), "others may be lost"
    backup.rebased()
    assert backup.deliver(entries(11, 12))
    assert (backup.applied, archive.ops) == (12, [11, 12])


def test_a_repeated_entry_is_applied_once() -> None:
    backup, archive = started(10)
    backup.deliver(entries(8, 12))
    assert backup.deliver(entries(9, 13))
    assert backup.deliver(entries(8, 9))
    assert archive.ops == [11, 12, 13]
    assert bodies(backup) == [b"%d" % op for op in range(8, 14)]


def test_entries_after_a_gap_are_not_applied() -> None:
    backup, archive = started(10)
    assert not backup.deliver(entries(12, 13))
    assert backup.deliver(entries(11, 11))
    assert not backup.deliver(entries(13, 14))
    assert (backup.applied, backup.after, archive.ops) == (11, 11, [11])
    assert backup.deliver(entries(12, 14)) and backup.applied == 14


def test_old_entries_that_gateways_need_are_not_skipped() -> None:
    backup, _ = started(10)
    backup.archived = 7
    assert backup.received == 7 and not backup.deliver(entries(11, 12))
    assert backup.deliver(entries(8, 12)) and backup.received == 12
    assert bodies(backup) == [b"%d" % op for op in range(8, 13)]


def test_entries_of_another_era_are_ignored() -> None:
    backup, archive = started(10)
    assert backup.deliver(entries(11, 12, era=2))
    assert (backup.applied, archive.ops) == (10, [])


def test_received_outputs_are_dropped() -> None:
    backup, _ = started(10)
    backup.deliver(entries(11, 13))
    backup.deliver(Deliver(1, 1, 14, [entry(14, received=[[70, 12]])]))
    assert bodies(backup) == [b"13", b"14"]
    backup.deliver(Deliver(1, 1, 15, [entry(15, received=[[70, 99]])]))
    assert bodies(backup) == [b"15"], "a receipt is about earlier entries"


def test_crashes_are_counted_once_and_archived() -> None:
    backup, archive = started(10)
    words = encode(Entry([], [], [], [[11, 1, 7]]))
    backup.deliver(Deliver(1, 1, 10, [words, words, words]))
    known = Suspects(backup.store).get(11, 1, 7)
    assert known is not None and known.deaths == 2, "op 10 is in the snapshot"
    assert [one.kind for one in archive.images] == [SUSPECT, SUSPECT]


def test_a_previous_primary_continues_from_its_commit() -> None:
    backup, _ = started(10)
    backup.deliver(entries(11, 12))
    backup.resume(20)
    assert not backup.deliver(entries(22, 22))
    assert backup.deliver(entries(15, 21)) and backup.applied == 21
    assert bodies(backup) == [b"11", b"12", b"21"]


def test_other_messages_than_entries_are_refused() -> None:
    backup, _ = started(0)
    with pytest.raises(ValueError, match="entry 1"):
        backup.deliver(Deliver(1, 1, 1, [b"garbage"]))
    with pytest.raises(ValueError, match="not an Entry"):
        backup.deliver(Deliver(1, 1, 1, [encode(Attach(1, 2, "", 0, 0, 0, 0))]))


def test_each_entry_reports_progress() -> None:
    """Else a worker that applies large entries would be taken for hanging, on one node after the other."""
    backup, _ = started(10)
    steps: list[int] = []
    assert backup.deliver(entries(11, 14), lambda: steps.append(backup.applied))
    assert steps == [10, 11, 12, 13]


def test_a_previous_primary_applies_entries_with_a_newer_schema() -> None:
    old = Plugin("game", version="1")

    @old.kind("thing", index=["npc"])
    class Thing(Object):
        npc: bool = False

    @old.every(hz=1, kind=Thing, where={"npc": True})
    def think(ctx: Context) -> None: ...

    backup, oid = Backup(Store(), 0, 1, 10, Collected()), object_id(0, 1 << 20)
    backup.store.put(Image(oid, "thing", 1, pack({"npc": True})))
    assert Dispatcher(
        backup.store, assemble([old]), random=random.Random(1), on_incident=print
    ).schedule.take_due(1.0)
    backup.resume(10)  # it has handed over in order; the new primary's plugin has schema 2
    newer = Image(oid, "thing", 2, pack({"npc": True, "hp": 1}))
    assert backup.deliver(Deliver(0, 1, 11, [encode(Entry([newer]))]))


def test_entries_that_the_state_reflects_still_supply_their_causes() -> None:
    backup, archive = started(2)
    causes = [Cause(bytes(16), 0, 5.0, 0, "", "tick", [image(1, b"\x80")], [])]
    recorded = encode(RecordedEntry([image(1, b"\x80")], [], causes=causes))
    assert backup.deliver(Deliver(1, 1, 1, [recorded, entry(2), entry(3)]))
    assert archive.reflected == [(1, {"thing"}, causes), (2, {"thing"}, None)]
