"""Turns the names of kinds and fields into SQL identifiers that need no quotes. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from connserver.storage.view_schemas import MAX_IDENTIFIER_CHARS, with_checksum

_RESERVED_WORDS: Final = """
all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate
collation column concurrently constraint create cross current_catalog current_date current_role current_schema
current_time current_timestamp current_user default deferrable desc distinct do else end except false fetch
for foreign freeze from full grant group having ilike in initially inner intersect into is isnull join lateral
leading left like limit localtime localtimestamp natural not notnull null offset on only or order outer
overlaps placing primary references returning right select session_user similar some symmetric system_user
table tablesample then to trailing true union unique user using variadic verbose when where window with
"""
RESERVED: Final = frozenset(_RESERVED_WORDS.split())
"""The keywords that cannot name a table or column. The list is fixed, so that names survive an upgrade of
PostgreSQL. Quoting would not be enough: `SELECT user FROM …` succeeds, and returns the database user."""
CATALOG_PREFIX: Final = "pg_"
"""PostgreSQL's own tables and views begin with this, and would hide a view of the same name."""


def sql_names(names: Iterable[str], taken: Collection[str], *, are_views: bool = False) -> dict[str, str]:
    """Give each name a distinct identifier that is not in `taken`.

    A name that is a valid identifier always keeps it. Others get a checksum if they collide or are too long.
    """
    plain = {name: re.sub("[^a-z0-9_]", "_", name.lower()) for name in names}
    wanted = {
        name: f"{text}_" if text in RESERVED or (are_views and text.startswith(CATALOG_PREFIX)) else text
        for name, text in plain.items()
    }
    used, chosen = set(taken), {}
    for name in sorted(wanted, key=lambda name: (wanted[name] != name, name)):
        identifier = wanted[name]
        while identifier in used or len(identifier) > MAX_IDENTIFIER_CHARS:
            identifier = with_checksum(plain[name], name + identifier)
        used.add(identifier)
        chosen[name] = identifier
    return chosen
