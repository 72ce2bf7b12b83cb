"""The operations of `partition.features.search`. All are volatile; `origin` is the ID of the search."""

from __future__ import annotations

from typing import Final

from connserver.protocol.records import Record
from partition.messages.callers import Caller
from partition.messages.operations import Operation, Refusal
from partition.objects.search.selection import Selection

SEARCH: Final = "cs.search"
"""A search is awaited like a call. This is the call's method, and the argument with the packed `Search`."""


class Search(Record):
    """One call of `ctx.objects.search`. `show` names a method of the kind. For `form`, see `form_of`."""

    kind: str
    selection: Selection
    limit: int
    show: str
    after: str
    form: list[int]


class SearchPartitions(Operation, tag="search"):
    """Asks the group of partition `first` for its matches up to partition `last`.

    With a `share`, the group may stop after that many, instead of showing a whole page.
    """

    origin: int
    search: Search
    caller: Caller
    first: int
    last: int
    share: int = 0


class Matches(Operation, tag="search.matches"):
    """The first page of the partitions `first` through `last`, which can be fewer than were asked for.

    `rows` has each object's key and packed item. `differs`: the group has another form of the kind than the
    searcher. `is_converted`: its migrations change values on which the search depends. `stopped_at` is the
    key of the next match, if the group has stopped at its share.
    """

    origin: int
    first: int
    last: int
    rows: tuple[tuple[bytes, bytes], ...] = ()
    has_more: bool = False
    differs: bool = False
    is_converted: bool = False
    error: Refusal | None = None
    stopped_at: bytes = b""


class CursorKeyWanted(Operation, tag="search.key.wanted"):
    """Asks the first group for the key that encrypts cursors."""

    origin: int


class CursorKey(Operation, tag="search.key"):
    """The answer to `CursorKeyWanted`."""

    key: bytes
