"""Changes settings in the text of a cluster.toml or local.toml, preserving comments and layout. Pure.

tomlkit gets one table at a time; `table_text` explains why.
"""

from __future__ import annotations

import json
import re
from collections.abc import MutableMapping

import tomlkit

from connserver.config.merge import TABLE_KEYS, Table
from connserver.config.positions import Positions
from connserver.config.table_text import join, split, split_with_comment, without_table


def with_settings(text: str, written: str, wanted: str) -> str:
    """Edit a cluster.toml whose shared settings are `written`, so that they are `wanted` (see `shared`)."""
    old = json.loads(written)
    new = json.loads(wanted)
    for name in {**old, **new}:
        if old.get(name) == new.get(name):
            continue
        if name in TABLE_KEYS:
            text = _with_list(text, name, old.get(name, []), new.get(name, []))
        else:
            text = with_values(text, name, _changed_values(old.get(name, {}), new.get(name, {})))
    return text


def with_values(text: str, section: str, values: Table) -> str:
    """Set keys in a section, or at the top if `section` is "". A value of None removes its key."""
    positions = Positions(text)
    tables = positions.tables(section)
    before, lines, after = split(text, tables[0] if tables else positions.top_level())
    document = tomlkit.parse(lines)
    if section and section not in document:
        table = tomlkit.table()
        _set_values(table, values)
        return join(text, tomlkit.dumps({section: table}))
    _set_values(document[section] if section else document, values)
    if not lines:  # the first top-level keys follow an opening comment, unless it belongs to a table
        rest = re.sub(r"\A(#.*\n)+(?=\n|\Z)", "", text)
        return join(text.removesuffix(rest) + document.as_string(), rest)
    return before + document.as_string() + after


def _with_list(text: str, name: str, old: list[Table], new: list[Table]) -> str:
    """Change the `[[name]]` tables from `old` to `new`."""
    key = TABLE_KEYS[name]
    if not Positions(text).tables(name):  # the tables are inline, or implied by defaults
        text = with_values(text, "", {name: None})
        old = []
    current = {table[key]: table for table in old}
    wanted = {table[key]: table for table in new}
    for identity, values in wanted.items():
        if identity not in current:
            text = _with_new_table(text, name, values)
            current[identity] = values
    # Backwards, so that an edit does not shift the lines of the tables that are still to be edited.
    for identity, lines in reversed(list(zip(current, Positions(text).tables(name), strict=True))):
        if identity not in wanted:
            text = without_table(text, lines)
            continue
        before, table, after = split(text, lines)
        document = tomlkit.parse(table)
        _set_values(document[name][0], _changed_values(current[identity], wanted[identity]))
        text = before + document.as_string() + after
    remaining = [identity for identity in current if identity in wanted]
    return _with_order(text, name, [remaining.index(identity) for identity in wanted])


def _with_new_table(text: str, name: str, values: Table) -> str:
    """Add a `[[name]]` table after the last one, or at the end of the file if there is none."""
    key = TABLE_KEYS[name]
    table = tomlkit.dumps({name: [{key: values[key], **dict(sorted(values.items(), reverse=True))}]})
    tables = Positions(text).tables(name)
    if not tables:
        return join(text, table)
    before, last, after = split(text, tables[-1])
    return join(join(before + last, table), after)


def _with_order(text: str, name: str, order: list[int]) -> str:
    """Reorder the `[[name]]` tables with their comments. `order` lists their current indices."""
    places = Positions(text).tables(name)
    tables = [split_with_comment(text, place)[1] for place in places]
    for index in reversed(range(len(places))):
        if order[index] != index:
            before, _, after = split_with_comment(text, places[index])
            text = before + tables[order[index]].removesuffix("\n") + "\n" + after
    return text


def _changed_values(old: Table, new: Table) -> Table:
    """Return the values that differ in `new`, with None for each key that it lacks."""
    return {key: new.get(key) for key in {**old, **new} if old.get(key) != new.get(key)}


def _set_values(table: MutableMapping[str, object], values: Table) -> None:
    for key, value in values.items():
        if value is None:
            table.pop(key, None)
        else:
            table[key] = value
