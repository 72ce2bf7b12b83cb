"""Calls between groups as they are stored, and which of them are half done in given states of groups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct

from connserver.protocol.ids import Groups

OUTBOX_MESSAGE: Final = "cs.parcel"
OUTBOX: Final = "cs.outbox"
CURSOR: Final = "cs.cursor"
"""Kinds of the objects that `partition.group.messaging.outbox` keeps: calls that were not confirmed, and for
each other group the number of the last call sent to it, and received from it.
"""


class CutCalls(Struct, frozen=True):
    """Calls from group `source` to group `target` that are half done. `without`: "cause" if only their effect
    is there, "effect" if only their cause is."""

    source: int
    target: int
    count: int
    without: str


def cut_calls(objects: Iterable[tuple[str, int, dict[str, Any]]], groups: Groups) -> list[CutCalls]:
    """The calls that are half done, from (kind, id, fields) of the objects that say which ones are kept."""
    last: Counter[tuple[int, int]] = Counter()
    unconfirmed: Counter[tuple[int, int]] = Counter()
    received: Counter[tuple[int, int]] = Counter()
    for kind, oid, fields in objects:
        group = groups.of(oid)
        if kind == OUTBOX:
            last[group, fields["target"]] = fields["last"]
        elif kind == OUTBOX_MESSAGE:
            unconfirmed[group, fields["target"]] += 1
        elif kind == CURSOR:
            received[fields["source"], group] = fields["number"]
    found = []
    for pair in sorted(last.keys() | received.keys()):
        confirmed = last[pair] - unconfirmed[pair]
        if received[pair] > last[pair]:
            found.append(CutCalls(*pair, received[pair] - last[pair], "cause"))
        elif received[pair] < confirmed:
            found.append(CutCalls(*pair, confirmed - received[pair], "effect"))
    return found
