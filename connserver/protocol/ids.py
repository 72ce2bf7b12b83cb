"""64-bit object ids, partitions and groups.

An object id is `partition (16 bits) << 48 | local (48 bits)`. In each partition the lower half of the local
numbers comes from reserved ranges. The upper half is for *named* objects, whose id is a hash of kind and
name: so every node can compute the id of a user or room without a lookup. PostgreSQL's signed `bigint` is
converted only here.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, cached_property
from hashlib import blake2b
from typing import NewType

from connserver.protocol.names import composed

ObjectId = NewType("ObjectId", int)
PartitionId = NewType("PartitionId", int)
GroupId = NewType("GroupId", int)

PARTITIONS = 65_536
MAX_GROUPS = 1_024
"""Maximum number of partition groups in a cluster, including those created by splits."""
LOCAL_BITS = 48
LOCALS = 1 << LOCAL_BITS
FIRST_NAMED_LOCAL = 1 << (LOCAL_BITS - 1)
"""Local numbers from here on belong to named objects; lower ones come from reserved ranges."""

_HEX = re.compile(r"[0-9a-fA-F]{16}\Z")
_PAIR = re.compile(r"([0-9]{1,5}):([0-9]{1,15})\Z")


def object_id(partition: int, local: int) -> ObjectId:
    """Combine a partition (0 ≤ p < 65,536) and a local number (0 ≤ l < 2^48); ValueError if one is out of
    range."""
    if not 0 <= partition < PARTITIONS:
        raise ValueError(f"partition {partition} is outside 0..{PARTITIONS - 1}")
    if not 0 <= local < LOCALS:
        raise ValueError(f"local number {local} is outside 0..2^48-1")
    return ObjectId(partition << LOCAL_BITS | local)


def partition_of(oid: int) -> PartitionId:
    """The partition of an object: the upper 16 bits of its id."""
    return PartitionId(oid >> LOCAL_BITS)


def local_of(oid: int) -> int:
    """The number of an object in its partition: the lower 48 bits of its id."""
    return oid & (LOCALS - 1)


def named_id(kind: str, name: str) -> ObjectId:
    """The id of the object with this kind ("user", "room", …) and name.

    It has 63 bits of a BLAKE2b hash. Two names could have the same id, so the object stores its name, which
    is compared when the object is opened.
    """
    digest = blake2b(f"{kind}:{name}".encode(), digest_size=8, person=b"connserver").digest()
    return ObjectId(int.from_bytes(digest, "big") | FIRST_NAMED_LOCAL)


def room_object_id(room: str) -> ObjectId:
    """The id of the object of a room with this name."""
    return object_id(partition_of(named_id("room", room)), local_of(named_id("room.object", room)))


def resolve_room_name(text: str, exists: Callable[[int], bool]) -> str:
    """The name of the room that an operator or a test means by a string that begins with a room kind.

    Unless a room has exactly this name, it is normalized, and can be KIND:NAME, as in `match:match:k3f9`.
    """
    kind, _, name = text.partition(":")
    room = composed(name if name.partition(":")[0] == kind else text)
    return text if room == text or exists(room_object_id(text)) else room


def format_oid(oid: int) -> str:
    """An id as sixteen lower-case hex digits, as it is shown everywhere."""
    return f"{oid:016x}"


def is_oid(text: str) -> bool:
    """Whether a string has one of the forms that `parse_oid` accepts."""
    return bool(_HEX.match(text) or _PAIR.match(text))


def parse_oid(text: str) -> ObjectId:
    """Parse sixteen hex digits or a decimal `partition:local`; ValueError for anything else."""
    if _HEX.match(text):
        return ObjectId(int(text, 16))
    pair = _PAIR.match(text)
    if pair is None:
        raise ValueError(f"{text[:40]!r} is not an object id: use 16 hex digits or partition:local")
    return object_id(int(pair[1]), int(pair[2]))


def to_bigint(oid: int) -> int:
    """An id as the signed 64-bit number that PostgreSQL stores."""
    return oid - (1 << 64) if oid >= 1 << 63 else oid


def from_bigint(number: int) -> ObjectId:
    """The id of a signed number from PostgreSQL."""
    return ObjectId(number + (1 << 64) if number < 0 else number)


SPLIT_ERA = 2
"""The first era of a group created by a split."""


def split_base_op(group: int) -> int:
    """Return the op after which the log of a group created by a split starts.

    No earlier group ever reaches this op, so the ops of an object's changes keep increasing across splits. It
    is known before the split, so the new group's log can be prepared in advance.
    """
    return group << 40


@dataclass(frozen=True)
class Groups:
    """The assignment of partitions to the partition groups of a cluster.

    `firsts` holds the first partition of each group, indexed by group number. A group owns all partitions up
    to the next higher entry. After a split, the entries are no longer sorted.
    """

    firsts: tuple[int, ...]

    def __post_init__(self) -> None:
        ordered = sorted(self.firsts)
        if len(ordered) > MAX_GROUPS:
            raise ValueError(f"{len(ordered)} partition groups; the limit is {MAX_GROUPS}")
        if not ordered or ordered[0] or ordered[-1] >= PARTITIONS or len({*ordered}) < len(ordered):
            raise ValueError(f"groups cannot begin at the partitions {self.firsts}")

    @cached_property
    def in_order(self) -> tuple[int, ...]:
        """The numbers of all groups, in the order of their partitions."""
        return tuple(sorted(self, key=self.firsts.__getitem__))

    @cached_property
    def _edges(self) -> tuple[int, ...]:
        return tuple(sorted(self.firsts))

    def of(self, oid: int) -> int:
        """Return the group that owns an object."""
        return self.in_order[bisect_right(self._edges, oid >> LOCAL_BITS) - 1]

    def partitions(self, group: int) -> tuple[PartitionId, PartitionId]:
        """The first and last partition of a group, both inclusive."""
        first = self.firsts[group]
        after = bisect_right(self._edges, first)
        last = (self._edges[after] if after < len(self._edges) else PARTITIONS) - 1
        return PartitionId(first), PartitionId(last)

    def needed_for(self, group: int) -> int:
        """Return how many groups, counted in order of creation, determine this group's partitions."""
        order = self.in_order
        return max(order[order.index(group) : order.index(group) + 2]) + 1

    def __len__(self) -> int:
        return len(self.firsts)

    def __iter__(self) -> Iterator[int]:
        """The numbers of all groups."""
        return iter(range(len(self.firsts)))


@cache
def even_groups(count: int) -> Groups:
    """Return the initial layout of `count` groups, whose sizes differ by at most one partition."""
    return Groups(tuple(-(-group * PARTITIONS // count) for group in range(count)))
