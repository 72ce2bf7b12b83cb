"""Three-way merge of serialized settings (see `shared`), so that a stale cluster.toml reverts nothing. Pure.

A file is *stale* if the active settings have changed since the file last matched them. Only what was edited
in the file since then is carried over. Where both have changed a setting, the edit wins.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final

TABLE_KEYS: Final = {"nodes": "name", "plugins": "path"}
"""The lists of tables, each with the key that identifies a table."""

Table = Mapping[str, object]


def merge(base: str, edited: str, active: str) -> str:
    """Return `active` with the changes from `base` to `edited`. Without a base, that is all of `edited`."""
    if not base or not active or base == active:
        return edited
    if base == edited:
        return active
    documents = [json.loads(text) for text in (base, edited, active)]
    merged: dict[str, object] = {}
    for name in {name for document in documents for name in document}:
        if key := TABLE_KEYS.get(name):
            lists = ({table[key]: table for table in document.get(name, ())} for document in documents)
            merged[name] = _merge_lists(*lists)
        else:
            merged[name] = _merge_tables(*(document.get(name, {}) for document in documents))
    if not merged["nodes"]:  # each side has removed the nodes that the other has kept
        merged["nodes"] = documents[2]["nodes"]
    return json.dumps({name: value for name, value in merged.items() if value}, sort_keys=True)


def _merge_tables(base: Table, edited: Table, active: Table) -> Table:
    """A key that is missing has its default value."""
    merged = {}
    for key in (*base, *edited, *active):
        is_edited = edited.get(key) != base.get(key)
        value = edited.get(key) if is_edited else active.get(key)
        if value is not None:
            merged[key] = value
    return merged


def _merge_lists(
    base: Mapping[str, Table], edited: Mapping[str, Table], active: Mapping[str, Table]
) -> list[Table]:
    """A table that either side has removed stays removed."""
    is_list_edited = list(base) != list(edited)
    order = {**edited, **active} if is_list_edited else active
    removed = {name for name in base if name not in edited or name not in active}
    return [
        _merge_tables(base.get(name, {}), edited.get(name, {}), active.get(name, {}))
        for name in order
        if name not in removed
    ]
