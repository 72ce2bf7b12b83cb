"""Pending images and the statements that write them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.cluster.messages import Image
from connserver.limits import ARCHIVE_ROW_BYTES, ARCHIVE_STATEMENT_BYTES, ARCHIVE_STATEMENT_ROWS, NAME_CHARS
from partition.archive import pending_images
from partition.archive.pending_images import PendingImages, checked_kinds
from partition.archive.sql import statements


def image(oid: int, data: bytes | None = b"") -> Image:
    return Image(oid, "thing", 1, data)


def test_the_last_image_of_an_object_wins() -> None:
    kept = PendingImages()
    kept.put(1, [image(7, b"one")], 1)
    kept.put(1, [image(8, b"other")], 1)
    kept.put(2, [image(7, None)], 1)
    assert kept.latest() == [image(7, None), image(8, b"other")]
    kept.compact()
    kept.check_invariants()
    assert list(kept.by_key.items()) == [((1, 8), (1, image(8, b"other"))), ((1, 7), (2, image(7, None)))]
    assert kept.size == 2 * ARCHIVE_ROW_BYTES + len(b"other")


@pytest.mark.parametrize("recent", [0, 1, 2, 3])
def test_each_round_keeps_its_last_image(recent: int) -> None:
    kept = PendingImages()
    for op, round_ in ((1, 1), (2, 1), (3, 2)):
        kept.put(op, [image(7, b"%d" % op)], round_)
    kept.compact(recent * (ARCHIVE_ROW_BYTES + 1))
    taken = kept.take_upto(2)
    for each in (kept, taken):
        each.check_invariants()
    assert (taken.latest(), kept.latest()) == ([image(7, b"2")], [image(7, b"3")])


def test_replaced_images_take_a_bounded_amount_of_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_images, "RECENT_BYTES", 3 * ARCHIVE_ROW_BYTES)
    kept = PendingImages()
    for op in range(100):
        kept.put(op, [image(7)], 0)
    assert (kept.count(), kept.size) == (4, 4 * ARCHIVE_ROW_BYTES)


def test_dropping_archived_images_leaves_newer_ones() -> None:
    kept = PendingImages()
    for op in range(1, 6):
        kept.put(op, [image(op % 3)], 0)
    kept.drop_upto(3)
    kept.check_invariants()
    assert (kept.ops(), kept.latest()) == ([4, 5], [image(1), image(2)])


@given(st.lists(st.tuples(st.integers(0, 5), st.binary(max_size=4) | st.none())), st.data())
def test_merging_older_images_restores_the_buffer(
    changes: list[tuple[int, bytes | None]], data: st.DataObject
) -> None:
    cut = data.draw(st.integers(0, len(changes)))
    all_at_once, older, newer = PendingImages(), PendingImages(), PendingImages()
    for op, (oid, content) in enumerate(changes):
        all_at_once.put(op, [image(oid, content)], op // 4)
        (older if op < cut else newer).put(op, [image(oid, content)], op // 4)
    newer.merge_older(older)
    newer.check_invariants()
    newer.compact()
    all_at_once.compact()
    assert list(newer.by_key.items()) == list(all_at_once.by_key.items())
    assert newer.size == all_at_once.size


@pytest.mark.parametrize(
    "bad",
    [
        Image(-1, "thing", 1, b""),
        Image(1 << 64, "thing", 1, b""),
        Image(1, "thing", -1, b""),
        Image(1, "thing", 1 << 31, b""),
        Image(1, "nul\0", 1, b""),
        Image(1, "half \ud800", 1, b""),
        Image(1, "x" * (NAME_CHARS + 1), 1, b""),
    ],
)
def test_images_that_postgresql_cannot_store_are_refused(bad: Image) -> None:
    with pytest.raises(ValueError):
        checked_kinds([image(2), bad])


def test_statements_are_limited_by_rows_and_bytes() -> None:
    many = [image(number) for number in range(2 * ARCHIVE_STATEMENT_ROWS + 1)]
    assert [len(part) for part in statements(many)] == [ARCHIVE_STATEMENT_ROWS, ARCHIVE_STATEMENT_ROWS, 1]
    half = bytes(ARCHIVE_STATEMENT_BYTES // 2)
    large = [image(1, half), image(2, half), image(3, half + half + b"x"), image(4, b"x")]
    assert [[row.oid for row in part] for part in statements(large)] == [[1, 2], [3], [4]]
    assert list(statements([])) == []
