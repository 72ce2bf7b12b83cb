"""The stored state of calls between groups, and detection of the calls that a set of group states splits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from msgspec import Struct

from connserver.protocol.ids import Groups

OUTBOX_MESSAGE: Final = "cs.parcel"
OUTBOX: Final = "cs.outbox"
CURSOR: Final = "cs.cursor"
"""The kinds that `partition.kernel.outbox` stores: unacknowledged messages and, for each other
group, the sequence numbers of the last message sent and the last message received.
"""


class PartialCalls(Struct, frozen=True):
    """Partially applied calls from group `source` to group `target`.

    `without` is "cause" if the target applied calls that the source has not sent, and "effect" if the source
    has discarded calls that the target has not applied.
    """

    source: int
    target: int
    count: int
    without: str


def find_partial_calls(
    objects: Iterable[tuple[str, int, dict[str, Any]]], groups: Groups
) -> list[PartialCalls]:
    """Find the partially applied calls, given (kind, id, fields) of all outbox objects of the groups."""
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
    partial_calls = []
    for pair in sorted(last.keys() | received.keys()):
        confirmed = last[pair] - unconfirmed[pair]
        if received[pair] > last[pair]:
            partial_calls.append(PartialCalls(*pair, received[pair] - last[pair], "cause"))
        elif received[pair] < confirmed:
            partial_calls.append(PartialCalls(*pair, confirmed - received[pair], "effect"))
    return partial_calls
