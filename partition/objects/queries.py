"""Finds the objects of a kind in one partition, as a transaction sees them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from connserver.protocol.objects import Object
from partition.objects.kinds import REQUIRED, Kind
from partition.objects.transaction import Transaction


def where(transaction: Transaction, kind: Kind, fields: Mapping[str, Any]) -> list[Object]:
    """Return the objects of a kind that have these values, by id, including uncommitted changes."""
    for name in fields:
        if name not in kind.fields:
            raise TypeError(f"kind {kind.name} has no field {name!r}")
    conditions = {name: value.ref if isinstance(value, Object) else value for name, value in fields.items()}
    matching = []
    for oid in sorted(_candidates(transaction, kind, conditions)):
        live = transaction.peek(oid)
        if live is not None and all(
            live.__dict__.get(name, REQUIRED) == value for name, value in conditions.items()
        ):
            transaction.get(oid)
            matching.append(live)
    return matching


def _candidates(transaction: Transaction, kind: Kind, conditions: Mapping[str, Any]) -> set[int]:
    store, used = transaction.begin_query(kind)
    index = store.index(kind) if kind.index or kind.unique else None
    lookups = [name for name in conditions if index is not None and name in index.fields]
    if index is None or not lookups:
        return used.union(store.of_kind(kind, transaction.partition))
    return used | set.intersection(
        *(index.holders(name, conditions[name], transaction.partition) for name in lookups)
    )
