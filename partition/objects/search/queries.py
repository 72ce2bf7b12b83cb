"""Finds the objects of a kind in one partition, as a transaction sees them.

Indexes have committed values only, so a query reads the objects that the transaction has used from memory.
Only the objects that it returns join the transaction.

A `Key` is (rank, value, object ID). The *rank* keeps values of types that cannot be compared apart.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from decimal import Decimal
from heapq import merge
from itertools import islice
from math import inf
from operator import itemgetter
from typing import Any, Final

from connserver.protocol.objects import Object
from connserver.protocol.plain_values import builtin_scalar
from connserver.protocol.titles import caseless
from partition.objects.references import oid_of
from partition.objects.schema.field_paths import FieldPath, field_path, items_in
from partition.objects.schema.kinds import NAME, REQUIRED, Kind
from partition.objects.search.conditions import (
    BOUNDS,
    DIFFERS,
    EQUALS,
    HAS,
    IN,
    check_operand,
    operands_of,
    split_condition,
    split_order,
)
from partition.objects.search.orders import EVERYTHING, Key, Order, key_of
from partition.objects.tracking.decoded_fields import encode_fields
from partition.objects.transaction import Transaction

_BOUND_IDS: Final = {"<": -inf, "<=": inf, ">": inf, ">=": -inf}
"""For each operator, the id that puts its bound before or after all objects with an equal value."""
_LACKS: Final = "lacks"
"""What `!=` means for a collection and a single value."""

SORTED_OBJECTS = 1_000
"""A range with at most this many objects is sorted for each query."""
LOAD_COST = 200
"""Loading and testing an object takes as long as listing this many ids."""


class Query:
    """The objects that meet some conditions, such as `{"item": "axe", "price <": 5}`. Read it once."""

    __slots__ = (
        "_equal",
        "_filters",
        "_kind",
        "_lookups",
        "_paths",
        "_ranges",
        "_store",
        "_transaction",
        "_used",
    )

    def __init__(self, transaction: Transaction, kind: Kind, conditions: Mapping[str, Any]) -> None:
        self._transaction = transaction
        self._kind = kind
        self._store, self._used = transaction.begin_query(kind)
        self._paths: dict[str, FieldPath] = {}
        """The nested fields, decimals and names in the query, whose values `_attributes` computes."""
        self._equal: dict[str, Any] = {}
        self._lookups: dict[str, Any] = {}
        """The part of `_equal` that is about indexed fields."""
        self._ranges: dict[str, tuple[Key, Key]] = {}
        """Field → its exclusive bounds."""
        self._filters: list[tuple[str, str, list[Any]]] = []
        """The field, operator and operands of each condition that no index serves."""
        for condition, given in conditions.items():
            name, operator = (condition, EQUALS) if condition in kind.fields else split_condition(condition)
            if operator != EQUALS and operator not in BOUNDS:
                self._add_filter(name, condition, operator, given)
                continue
            value = self._comparable(name, given)
            if operator != EQUALS:
                check_operand(condition, operator, value)
                self._add_bound(name, operator, value)
                continue
            self._equal[name] = value
            if name in kind.index or name in kind.unique:
                self._lookups[name] = value

    def _resolve(self, name: str) -> FieldPath:
        """Prepare for reading a field with `_attributes`. Raises TypeError if there is none."""
        path = field_path(self._kind, name)
        if name != path.root or _is_decimal(path):
            self._paths[name] = path
        if path.root in self._kind.codecs:
            for live in filter(None, map(self._transaction.peek, self._used)):
                encode_fields(self._kind, live, (path.root,))
        return path

    def _comparable(self, name: str, given: Any) -> Any:
        """Convert a value in a condition to the form in which `_attributes` has the field."""
        if name in self._kind.fields and name not in self._kind.codecs:
            return builtin_scalar(given.ref if isinstance(given, Object) else given)
        path = self._resolve(name)
        return _numeric(path, path.plain(given))

    def _attributes(self, live: Object) -> Mapping[str, Any]:
        if not self._paths:
            return live.__dict__
        fields = live.__dict__ | {NAME: live.named}
        return fields | {name: _numeric(path, path.read(fields)) for name, path in self._paths.items()}

    def _add_filter(self, name: str, condition: str, operator: str, given: Any) -> None:
        path = self._resolve(name)
        if operator == DIFFERS and path.item_type is not None and _is_item(given):
            self._filters.append((name, _LACKS, operands_of(path, condition, HAS, given)))
            return
        operands = [_numeric(path, each) for each in operands_of(path, condition, operator, given)]
        for operand in operands:
            check_operand(condition, operator, operand)  # a Decimal is no string, unlike its plain form
        self._filters.append((name, operator, operands))

    def _add_bound(self, name: str, operator: str, value: Any) -> None:
        """Narrow a field's range. The open side ends with the value's rank, so `< 5` matches no string."""
        bound = key_of(value, _BOUND_IDS[operator])
        rank = bound[0]
        low, high = ((rank,), bound) if "<" in operator else (bound, (rank + 1,))
        known_low, known_high = self._ranges.get(name, EVERYTHING)
        self._ranges[name] = max(low, known_low), min(high, known_high)

    def by_id(self) -> list[Object]:
        """Return all objects, ordered by id."""
        return list(self._matching(sorted(self._used.union(self._candidates()))))

    def page(self, order_by: str, limit: int | None, after: Sequence[Any] | None) -> list[Object]:
        """Return objects in the order of a field; see `Objects.query`."""
        name, descending = split_order(order_by)
        self._resolve(name)
        if limit is not None and (type(limit) is not int or limit < 0):
            raise ValueError(f"`limit` must be a non-negative integer or None, not {limit!r}")
        low, high = self._ranges.pop(name, EVERYTHING)
        if after is not None:
            if not isinstance(after, (tuple, list)) or len(after) != 2:
                raise TypeError(f"`after` must be a pair: (last.{name}, last.ref) of the previous page")
            cursor = key_of(self._comparable(name, after[0]), oid_of(after[1]))
            low, high = (low, min(high, cursor)) if descending else (max(low, cursor), high)
        # Two sorted streams are merged: keys from the index, and keys computed from live objects.
        unindexed = self._used
        indexed: Iterable[Key] = ()
        narrowest = self._narrowest_range()
        if self._is_indexed(name):
            stored = self._stored_keys(name, low, high, narrowest, descending=descending)
            indexed = (key for key in stored if key[2] not in unindexed)
        else:
            unindexed = unindexed.union(self._candidates() if narrowest is None else narrowest[1])
        current = [
            key
            for oid in unindexed
            if (live := self._transaction.peek(oid)) is not None
            and low < (key := key_of(self._attributes(live).get(name), oid)) < high
        ]
        keys = merge(indexed, sorted(current, reverse=descending), reverse=descending)
        return list(islice(self._matching(key[2] for key in keys), limit))

    def _is_indexed(self, name: str) -> bool:
        return name in self._kind.index or name in self._kind.unique

    def _order(self, name: str, oids: Iterable[int] | None = None) -> Order:
        return self._store.index(self._kind).order(name, self._lookups, self._transaction.partition, oids)

    def _narrowest_range(self) -> tuple[int, Iterator[int]] | None:
        """Return the number and the ids of the objects in the smallest indexed range."""
        ranges = (
            self._order(name).ids(*bounds) for name, bounds in self._ranges.items() if self._is_indexed(name)
        )
        return min(ranges, key=itemgetter(0), default=None)

    def _stored_keys(
        self, name: str, low: Key, high: Key, narrowest: tuple[int, Iterator[int]] | None, *, descending: bool
    ) -> Iterator[Key]:
        """Yield keys in the order of an indexed field, but few of objects outside the narrowest range."""
        count, oids = narrowest or (0, None)
        is_sorted_now = count <= SORTED_OBJECTS
        keys = self._order(name, oids if is_sorted_now else None).between(low, high, descending=descending)
        if oids is None or is_sorted_now:
            yield from keys
            return
        yield from islice(keys, count // LOAD_COST)  # in a wide range, these often fill the page
        inside = set(oids)
        yield from (key for key in keys if key[2] in inside)

    def _candidates(self) -> Set[int]:
        """Return the committed objects that pass `_lookups`. The other conditions are not tested."""
        if self._lookups:
            return self._store.index(self._kind).holders_of_all(self._lookups, self._transaction.partition)
        return self._store.of_kind(self._kind, self._transaction.partition)

    def _matching(self, oids: Iterable[int]) -> Iterator[Object]:
        for oid in oids:
            live = self._transaction.peek(oid)
            if live is not None and self._matches(self._attributes(live)):
                self._transaction.get(oid)
                yield live

    def _matches(self, attributes: Mapping[str, Any]) -> bool:
        for name, value in self._equal.items():
            if attributes.get(name, REQUIRED) != value:
                return False
        for name, operator, operands in self._filters:
            if not _passes(attributes.get(name), operator, operands):
                return False
        return not self._ranges or all(
            low < key_of(attributes.get(name), 0) < high for name, (low, high) in self._ranges.items()
        )


def _passes(value: Any, operator: str, operands: list[Any]) -> bool:
    if operator == IN:
        return value in operands
    if operator == DIFFERS:
        return value not in operands
    if operator == HAS:
        return all(operand in items_in(value) for operand in operands)
    if operator == _LACKS:
        return not _passes(value, HAS, operands)
    # The remaining operator tests for prefixes.
    items = [value] if isinstance(value, str) else items_in(value)
    texts = [caseless(item) for item in items if isinstance(item, str)]
    return all(any(text.startswith(prefix) for text in texts) for prefix in map(caseless, operands))


def _is_item(given: Any) -> bool:
    """Whether an operand can only be an item of a collection, and not its whole value."""
    return given is not None and not isinstance(given, list | tuple | Set | Mapping)


def _is_decimal(path: FieldPath) -> bool:
    return path.codec is not None and path.codec.cls is Decimal


def _numeric(path: FieldPath, plain: Any) -> Any:
    """Decimals are stored as strings, which do not compare as their numbers do."""
    return Decimal(plain) if plain is not None and _is_decimal(path) else plain
