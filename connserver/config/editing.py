"""Changes settings in the text of a cluster.toml or local.toml, preserving comments and layout. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, MutableMapping

import tomlkit
from tomlkit.items import AoT

from connserver.config.merge import TABLE_KEYS, Table


def with_settings(text: str, written: str, wanted: str) -> str:
    """Edit a cluster.toml whose shared settings are `written`, so that they are `wanted` (see `shared`)."""
    document = tomlkit.parse(text)
    old = json.loads(written)
    new = json.loads(wanted)
    for name in {**old, **new}:
        if old.get(name) == new.get(name):
            continue
        if name in TABLE_KEYS:
            _update_list(document, name, old.get(name, []), new.get(name, []))
        else:
            _update_table(document.setdefault(name, tomlkit.table()), old.get(name, {}), new.get(name, {}))
    return document.as_string()


def with_values(text: str, section: str, values: Table) -> str:
    """Set keys in a section, or at the top if `section` is "". A value of None removes its key."""
    document = tomlkit.parse(text)
    table = document.setdefault(section, tomlkit.table()) if section else document
    for key, value in values.items():
        _set(table, key, value)
    return document.as_string()


def _update_list(document: tomlkit.TOMLDocument, name: str, old: list[Table], new: list[Table]) -> None:
    key = TABLE_KEYS[name]
    tables = document.get(name)
    kept = [table[key] for table in old if any(table[key] == other[key] for other in new)]
    if not isinstance(tables, AoT) or kept != [table[key] for table in new[: len(kept)]]:
        # The tables are inline, implied by defaults, or in another order.
        document.pop(name, None)
        document[name] = tomlkit.aot()
        tables = document.get(name)
        old = []
        kept = []
        assert isinstance(tables, AoT)
    for index in reversed(range(len(old))):
        if old[index][key] in kept:
            _update_table(tables[index], old[index], new[kept.index(old[index][key])])
        else:
            del tables[index]
    for values in new[len(kept) :]:
        table = tomlkit.table()
        table.update({key: values[key], **dict(sorted(values.items(), reverse=True))})
        table.trivia.indent = "\n"
        tables.append(table)


def _update_table(table: MutableMapping[str, object], old: Mapping[str, object], new: Table) -> None:
    for key in {**old, **new}:
        if old.get(key) != new.get(key):
            _set(table, key, new.get(key))


def _set(table: MutableMapping[str, object], key: str, value: object) -> None:
    if value is None:
        table.pop(key, None)
    else:
        table[key] = value
