"""`Selection`: which objects a search wants, and the scan that finds them in one group's index.

A scan has two ways. It can *walk* an index in the wanted order, and stop when the page is full. Or it can
*sort* all matches in the narrowest index. It walks if that promises to be cheaper, but only for as long as
sorting would take, so it never examines more than about twice the objects of the narrowest index.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, NamedTuple

from connserver.errors import ClientError
from connserver.limits import SEARCH_TEXT_BYTES
from connserver.protocol.ids import partition_of
from connserver.protocol.records import Record, replace
from partition.objects.schema.field_paths import FieldPath, field_path
from partition.objects.schema.kinds import Kind
from partition.objects.search.conditions import (
    DIFFERS,
    EQUALS,
    HAS,
    IN,
    STARTS,
    operands_of,
    split_condition,
    split_order,
)
from partition.objects.search.keys import (
    ALL_KEYS,
    KeyRange,
    beyond,
    complement,
    folded_bytes,
    id_in,
    intersection,
    key_range,
)
from partition.objects.search.search_index import SearchIndex
from partition.objects.search.sorted_keys import SortedKeys


class Filter(Record):
    """Requires that a path's value, or any item of its collection, is in one of these disjoint ranges."""

    path: str
    ranges: tuple[KeyRange, ...]

    def accepts(self, keys: list[bytes]) -> bool:
        """Whether an object with these sorted keys passes."""
        return any(bisect_left(keys, low) < bisect_left(keys, high) for low, high in self.ranges)


class Selection(Record):
    """The conditions and the order of a search.

    * `ranges`: the keys of each path with a single value, `order` first.
    * `equal`: an encoded value or item that all matches have at a path, for compound indexes.
    * `filters`: the other conditions.
    """

    ranges: dict[str, KeyRange]
    equal: dict[str, bytes]
    order: str
    descending: bool
    filters: tuple[Filter, ...] = ()

    @property
    def paths(self) -> list[str]:
        """The paths on which the result depends, `order` first."""
        return [*self.ranges, *(each.path for each in self.filters)]

    def after(self, key: bytes) -> Selection:
        """Return the selection of the objects that follow this key."""
        rest = beyond(self.ranges[self.order], key, descending=self.descending)
        return replace(self, ranges=self.ranges | {self.order: rest})


def select(kind: Kind, where: Mapping[str, Any], order_by: str) -> Selection:
    """Translate the arguments of a search. Raises TypeError, ValueError or ClientError."""
    order, descending = split_order(order_by)
    if _searched_path(kind, order).item_type is not None:
        raise TypeError(
            f"`order_by` needs a single value, and {order!r} has several; a collection has `.count`"
        )
    ranges = {order: ALL_KEYS}
    equal: dict[str, bytes] = {}
    filters: list[Filter] = []
    for condition, given in where.items():
        name, operator = split_condition(condition)
        path = _searched_path(kind, name)
        is_collection = path.item_type is not None
        if is_collection and operator not in (HAS, STARTS):
            raise ValueError(f"{condition!r}: this field has several values; write '{name} {HAS}'")
        operands = operands_of(path, condition, operator, given)
        keys = sorted({_keys_of(condition, operator, operand) for operand in operands})
        if is_collection:
            filters += [Filter(name, (each,)) for each in keys]
        elif operator == IN:
            filters.append(Filter(name, tuple(keys)))
        elif operator == DIFFERS:
            filters.append(Filter(name, complement(keys[0])))
        else:
            ranges[name] = intersection(ranges.get(name, ALL_KEYS), keys[0])
        if keys and operator in (EQUALS, HAS):
            equal[name] = keys[0][0]
    return Selection(ranges=ranges, equal=equal, order=order, descending=descending, filters=tuple(filters))


def _searched_path(kind: Kind, name: str) -> FieldPath:
    path = field_path(kind, name)
    if name not in chain.from_iterable(kind.search):
        raise TypeError(f"kind {kind.name} cannot be searched by {name!r}; list that in its `search=[…]`")
    return path


def _keys_of(condition: str, operator: str, operand: Any) -> KeyRange:
    if not isinstance(operand, int | float | str | bytes | None):
        raise ValueError(f"{condition!r} needs a single value, not a {type(operand).__name__}")
    if operator == STARTS and len(folded_bytes(str(operand))) > SEARCH_TEXT_BYTES:
        raise ClientError("bad_argument", f"a prefix can have at most {SEARCH_TEXT_BYTES} bytes")
    return key_range(EQUALS if operator in (DIFFERS, IN, HAS) else operator, operand)


class _Source(NamedTuple):
    """A part of one index that contains all matches."""

    size: int
    is_ordered: bool
    batches: Iterator[list[bytes]]


class Scan:
    """Finds the selected objects in some partitions. `wanted` is how many the reader expects to take."""

    def __init__(self, index: SearchIndex, selection: Selection, partitions: range, wanted: int) -> None:
        self._index = index
        self._selection = selection
        self._partitions = partitions
        self._wanted = wanted
        position = list(index.paths).index
        self._order = position(selection.order)
        """The position of the wanted order in an object's row. Conditions and filters begin with theirs."""
        self._conditions = [(position(name), low, high) for name, (low, high) in selection.ranges.items()]
        self._filters = [(position(each.path), each) for each in selection.filters]
        self._found: set[int] = set()
        """The objects that were yielded. One that changes during the scan can come up again."""

    def __iter__(self) -> Iterator[bytes | None]:
        """Yield the matches' keys in order, and None after each batch. The index may change after either."""
        sources = sorted(self._sources(), key=lambda source: (source.size, not source.is_ordered))
        narrowest, ordered = sources[0], next(source for source in sources if source.is_ordered)
        # If all of `narrowest` match, a walk examines about `ordered.size / narrowest.size` objects for each
        # wanted one. Sorting examines `narrowest.size` in all.
        is_walk_cheaper = self._wanted * ordered.size < narrowest.size**2
        if ordered is narrowest or is_walk_cheaper:
            budget = narrowest.size
            for batch in ordered.batches:
                yield from self._take(batch)
                budget -= len(batch)
                if budget < 0 and ordered is not narrowest:
                    break  # sort the remaining matches instead
            else:
                return

        matches = SortedKeys()
        for batch in narrowest.batches:
            for key in filter(None, map(self._match, batch)):
                matches.add(key)
            yield None
        for batch in matches.batches(ALL_KEYS, descending=self._selection.descending):
            yield from self._take(batch)

    def _sources(self) -> Iterator[_Source]:
        selection = self._selection
        for (*leading, last), order in self._index.orders.items():
            # The order of a collection lacks the objects in which it is empty.
            if selection.equal.keys() >= set(leading) and last not in self._index.collections:
                prefix = b"".join(selection.equal[name] for name in leading)
                low, high = selection.ranges.get(last, ALL_KEYS)
                keys = prefix + low, prefix + high
                batches = order.batches(keys, descending=selection.descending)
                yield _Source(order.count(keys), last == selection.order, batches)
        for each in selection.filters:
            order = self._index.orders[(each.path,)]
            batches = chain.from_iterable(map(order.batches, each.ranges))
            yield _Source(sum(map(order.count, each.ranges)), False, batches)

    def _take(self, batch: Iterable[bytes]) -> Iterator[bytes | None]:
        for candidate in batch:
            # An object that has moved since the batch was read would come out of order.
            if (key := self._match(candidate)) and candidate.endswith(key):
                self._found.add(id_in(key))
                yield key
        yield None

    def _match(self, candidate: bytes) -> bytes | None:
        """Return an object's key in the wanted order, if it is a new match."""
        oid = id_in(candidate)
        if not (row := self._index.row(oid)):
            return None
        for position, low, high in self._conditions:
            if not low <= row[position] < high:
                return None
        for position, each in self._filters:
            if not each.accepts(self._index.keys_in(each.path, row[position])):
                return None
        return row[self._order] if partition_of(oid) in self._partitions and oid not in self._found else None
