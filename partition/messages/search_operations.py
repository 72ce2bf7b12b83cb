"""The operations of `partition.features.search`. All are volatile; `origin` is the ID of the search."""

from __future__ import annotations

from partition.callbacks.effects import Caller
from partition.callbacks.searches import Search
from partition.messages.operations import Operation, Refusal


class SearchPartitions(Operation, tag="search"):
    """Asks the group of partition `first` for its matches up to partition `last`."""

    origin: int
    search: Search
    caller: Caller
    first: int
    last: int


class Matches(Operation, tag="search.matches"):
    """The first page of the partitions `first` through `last`, which can be fewer than were asked for.

    `rows` has each object's key and packed item. `differs`: the group has another form of the kind than the
    searcher. `is_converted`: its migrations change values on which the search depends.
    """

    origin: int
    first: int
    last: int
    rows: tuple[tuple[bytes, bytes], ...] = ()
    has_more: bool = False
    differs: bool = False
    is_converted: bool = False
    error: Refusal | None = None


class CursorKeyWanted(Operation, tag="search.key.wanted"):
    """Asks the first group for the key that encrypts cursors."""

    origin: int


class CursorKey(Operation, tag="search.key"):
    """The answer to `CursorKeyWanted`."""

    key: bytes
