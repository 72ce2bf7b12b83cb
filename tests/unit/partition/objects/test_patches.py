"""A patch gives exactly the new image, is small if little has changed, and fits no other image."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.cluster.messages import Image
from connserver.protocol.records import replace
from partition.objects.patches import apply_patch, make_patch

PIECES = st.lists(st.sampled_from([b"a", b"ab" * 20, b"\x00" * 70, bytes(range(64)), b"xyz"]), max_size=12)


def image(data: bytes | None) -> Image:
    return Image(7, "board", 1, data)


@pytest.mark.slow
@given(PIECES, PIECES, PIECES, PIECES, PIECES)
def test_a_patch_gives_the_new_image(
    first: list[bytes], was: list[bytes], same: list[bytes], now: list[bytes], last: list[bytes]
) -> None:
    old = image(b"".join([*first, *was, *same, *last]))
    new = image(b"".join([*first, *same, *now, *last]))
    patch = make_patch(old, new)
    assert patch is None or apply_patch(old, patch) == new


def test_the_size_of_a_patch_follows_the_change() -> None:
    """Changed numbers of other lengths, and entries that were added, removed and moved."""
    board = [{"x": number, "hp": 100} for number in range(3_000)]
    old = image(msgpack.packb({"turn": 1, "board": board}))
    board[5] = {"x": 5, "hp": 70_000}
    board[2_000]["hp"] = 3
    board.insert(1_000, {"x": 0, "name": "new"})
    del board[2_500]
    board.append(board.pop(10))
    new = image(msgpack.packb({"turn": 128, "board": board}))
    patch = make_patch(old, new)
    assert patch is not None and sum(map(len, patch.insert)) < 200
    assert apply_patch(old, patch) == new


def test_a_completely_changed_object_gets_no_patch() -> None:
    old = image(bytes(range(256)) * 20)
    assert make_patch(old, image(bytes(reversed(range(256))) * 20)) is None
    assert make_patch(old, image(None)) is None
    assert make_patch(old, replace(old, schema=2)) is None, "a migration"


def test_a_patch_is_refused_for_another_image() -> None:
    old = image(bytes(range(256)) * 20)
    patch = make_patch(old, image(b"new" + bytes(range(256)) * 20))
    assert patch is not None
    for other in (None, image(None), image(b"short"), image(bytes(5_120))):
        with pytest.raises(ValueError, match="a patch of object 0000000000000007"):
            apply_patch(other, patch)
