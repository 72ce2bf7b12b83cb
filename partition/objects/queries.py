"""Finds the objects of a kind in one partition, as a transaction sees them.

Indexes have committed values only, so a query reads the objects that the transaction has used from memory.
Only the objects that it returns join the transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from decimal import Decimal
from heapq import merge
from itertools import islice
from math import inf
from typing import Any, Final

from connserver.protocol.objects import Object
from connserver.protocol.plain_values import builtin_scalar
from partition.objects.decoded_fields import encode_fields
from partition.objects.kinds import REQUIRED, Kind
from partition.objects.orders import EVERYTHING, UNORDERED, Key, key_of
from partition.objects.references import oid_of
from partition.objects.transaction import Transaction

_BOUND_IDS: Final = {"<": -inf, "<=": inf, ">": inf, ">=": -inf}
"""For each operator, the id that puts its bound before or after all objects with an equal value."""


class Query:
    """The objects that meet some conditions, such as `{"item": "axe", "price <": 5}`. Read it once."""

    __slots__ = ("_equal", "_kind", "_lookups", "_ranges", "_store", "_transaction", "_used")

    def __init__(self, transaction: Transaction, kind: Kind, conditions: Mapping[str, Any]) -> None:
        self._transaction = transaction
        self._kind = kind
        self._equal: dict[str, Any] = {}
        self._lookups: dict[str, Any] = {}
        """The part of `_equal` that is about indexed fields."""
        self._ranges: dict[str, tuple[Key, Key]] = {}
        """Field → its exclusive bounds."""
        for name, given in conditions.items():
            value = given.ref if isinstance(given, Object) else given
            if name not in kind.fields:
                self._add_bound(name, value)
                continue
            value = self._equal[name] = self._comparable(name, value)
            if name in kind.index or name in kind.unique:
                self._lookups[name] = value
        self._store, self._used = transaction.begin_query(kind)
        if containers := tuple(name for name in kind.codecs if name in self._equal):
            for live in filter(None, map(transaction.peek, self._used)):
                encode_fields(kind, live, containers)

    def _comparable(self, name: str, value: Any) -> Any:
        """Convert a value in a condition to the form in which `_attributes` has the field."""
        codec = self._kind.codecs.get(name)
        if codec is None or value is None:
            return builtin_scalar(value)
        plain = builtin_scalar(codec.encode(value))
        return Decimal(plain) if codec.cls is Decimal else plain

    def _attributes(self, live: Object) -> Mapping[str, Any]:
        """Return the plain fields, except for decimals, whose strings do not compare as their numbers do."""
        if not self._kind.codecs:
            return live.__dict__
        decimals = (name for name, codec in self._kind.codecs.items() if codec.cls is Decimal)
        return live.__dict__ | {name: getattr(live, name) for name in decimals}

    def _add_bound(self, condition: str, value: Any) -> None:
        name = condition.rstrip(" <>=!")
        operator = condition.removeprefix(name).strip()
        require_field(self._kind, name)
        if operator not in _BOUND_IDS:
            raise ValueError(f"invalid condition {condition!r}: write {name!r}, alone or with <, <=, > or >=")
        bound = key_of(self._comparable(name, value), _BOUND_IDS[operator])
        rank = bound[0]
        if rank == UNORDERED:
            raise ValueError(f"{condition!r} needs a number, a string or bytes; for no bound, leave it out")
        low, high = ((rank,), bound) if "<" in operator else (bound, (rank + 1,))
        known_low, known_high = self._ranges.get(name, EVERYTHING)
        self._ranges[name] = max(low, known_low), min(high, known_high)

    def by_id(self) -> list[Object]:
        """Return all objects, ordered by id."""
        return list(self._matching(sorted(self._used.union(self._candidates()))))

    def page(self, order_by: str, limit: int | None, after: Sequence[Any] | None) -> list[Object]:
        """Return objects in the order of a field; see `Objects.query`."""
        if not isinstance(order_by, str):
            raise TypeError(f'`order_by` must name one field, such as "price" or "-price", not {order_by!r}')
        kind, name, descending = self._kind, order_by.removeprefix("-"), order_by.startswith("-")
        require_field(kind, name)
        if limit is not None and (type(limit) is not int or limit < 0):
            raise ValueError(f"`limit` must be a non-negative integer or None, not {limit!r}")
        low, high = self._ranges.pop(name, EVERYTHING)
        if after is not None:
            if not isinstance(after, (tuple, list)) or len(after) != 2:
                raise TypeError(f"`after` must be a pair: (last.{name}, last.ref) of the previous page")
            cursor = key_of(self._comparable(name, after[0]), oid_of(after[1]))
            low, high = (low, min(high, cursor)) if descending else (max(low, cursor), high)
        unindexed = self._used
        indexed: Iterable[Key] = ()
        if name in kind.index or name in kind.unique:
            order = self._store.index(kind).order(name, self._lookups, self._transaction.partition)
            stored = order.between(low, high, descending=descending)
            indexed = (key for key in stored if key[2] not in unindexed)
        else:
            unindexed = unindexed.union(self._candidates())
        current = [
            key
            for oid in unindexed
            if (live := self._transaction.peek(oid)) is not None
            and low < (key := key_of(self._attributes(live).get(name), oid)) < high
        ]
        keys = merge(indexed, sorted(current, reverse=descending), reverse=descending)
        return list(islice(self._matching(key[2] for key in keys), limit))

    def _candidates(self) -> Set[int]:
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
        return not self._ranges or all(
            low < key_of(attributes.get(name), 0) < high for name, (low, high) in self._ranges.items()
        )


def require_field(kind: Kind, name: str) -> None:
    """Raise TypeError unless the kind has this field."""
    if name not in kind.fields:
        raise TypeError(f"kind {kind.name} has no field {name!r}; its fields: {', '.join(kind.fields)}")
