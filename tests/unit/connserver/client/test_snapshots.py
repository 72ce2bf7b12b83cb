"""The lists that listeners get behave like deep copies, but copy only the items that are read."""

from __future__ import annotations

import copy
import json
import pickle
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import msgpack
import msgspec
import pytest

from connserver.client import SharedChange
from connserver.client.shares import Shares
from connserver.client.snapshots import LazyCopy
from connserver.client.sync_room import SyncShares
from connserver.protocol.plain_values import to_plain


def items() -> list[Any]:
    return [{"tags": [number]} for number in range(4)]


def matched(value: list[Any]) -> list[Any]:
    match value:
        case [first, *_, last]:
            return [first, last]
    return []


def sort_keys(value: list[Any]) -> list[Any]:
    seen: list[Any] = []
    value.sort(key=lambda item: seen.append(item) or 0)
    return seen


def after(edit: Callable[[list[Any]], object]) -> Callable[[list[Any]], list[Any]]:
    """Read an item, and read all by their index after an edit has moved them."""

    def read(value: list[Any]) -> list[Any]:
        assert value[0]
        edit(value)
        return [value[at] for at in range(len(value))]

    return read


READS: list[Callable[[list[Any]], Any]] = [
    lambda value: [value[-1], value[3]],
    lambda value: value[::-2],
    lambda value: [*value],
    lambda value: [*reversed(value)],
    lambda value: value + [],  # noqa: RUF005
    lambda value: [] + value,  # noqa: RUF005
    lambda value: value * 2,
    lambda value: 2 * value,
    lambda value: value.copy(),
    lambda value: [value.pop()],
    lambda value: sorted(value, key=str),
    lambda value: pickle.loads(pickle.dumps(value)),
    lambda value: json.loads(json.dumps(value)),
    lambda value: msgpack.unpackb(msgpack.packb(value)),
    lambda value: msgspec.json.decode(msgspec.json.encode(value)),
    copy.copy,
    copy.deepcopy,
    list,
    matched,
    sort_keys,
    to_plain,
    after(lambda value: value.reverse()),
    after(lambda value: value.remove(value[0])),
    after(lambda value: value.__delitem__(0)),
    after(lambda value: value.__setitem__(slice(1), [])),
    after(lambda value: value.insert(0, {"tags": []})),
]


@pytest.mark.parametrize("read", READS)
def test_a_lazy_copy_behaves_like_a_deep_copy(read: Callable[[list[Any]], Any]) -> None:
    shared = items()
    actual, expected = LazyCopy(shared), items()
    for value in actual, expected:
        for item in read(value):
            item["tags"].append("modified")
    assert actual == expected
    assert shared == items()


def test_reading_one_item_copies_no_other() -> None:
    shared = items()
    value = LazyCopy(shared)
    assert value[-1] is value[3]
    assert [item is other for item, other in zip(list.__iter__(value), shared, strict=True)] == [1, 1, 1, 0]


def test_a_game_loop_copies_no_unchanged_items() -> None:
    state, changes = Shares[Any](), list[SharedChange]()
    bridge: Any = SimpleNamespace(
        require_game_loop=lambda _: None,
        watchers=[],
        call_back=lambda callback: callback(),
        read=lambda _, take: take(),
    )
    room = SyncShares(bridge, lambda: state)
    room.on("log", changes.append)
    deltas: list[Any] = [{"set": {"log": items()}}, {"splice": [[["log"], 0, 1, []]]}]
    for delta in deltas:
        state._change(delta)
        bridge.watchers[0]()
    first: Any = changes[0].value
    assert list.__getitem__(first, 1) is state.shared["log"][0]
    first[1]["tags"].clear()
    assert (changes[1].old, changes[1].value) == (items(), items()[1:])
    assert room.shared == {"log": items()[1:]}
