"""Finds the cluster's tables in a database that may also contain tables of other applications.

Names such as `objects` and `history` are common, so a name alone does not identify a table. The cluster's
tables are those that the migrations up to its schema version have created, next to the version table.
"""

from __future__ import annotations

import re
from typing import Final

from psycopg import sql

from connserver.storage.connection import BoundedConnection
from connserver.storage.history_segments import segment_names
from connserver.storage.migrations import statements_between
from connserver.storage.schema import VERSION_TABLE

CREATE_TABLE: Final = re.compile(r"\s*CREATE TABLE (\w+)")
READ_NAMESPACE: Final = """
SELECT nspname, array_agg(sibling.relname::text) FROM pg_class AS version
JOIN pg_namespace ON pg_namespace.oid = version.relnamespace
JOIN pg_class AS sibling ON sibling.relnamespace = version.relnamespace
WHERE version.relname = %s AND pg_table_is_visible(version.oid) GROUP BY nspname
"""


def own_tables(connection: BoundedConnection) -> dict[str, str]:
    """Name → quoted, schema-qualified name of each table of the cluster; empty if there are none."""
    row = connection.execute(READ_NAMESPACE, (VERSION_TABLE,)).fetchone()
    if row is None:
        return {}
    namespace, existing = row
    (version,) = connection.execute(f"SELECT version_num FROM {VERSION_TABLE}").fetchone() or ("",)
    statements = statements_between("", version)
    names = [VERSION_TABLE, *(match[1] for match in map(CREATE_TABLE.match, statements) if match)]
    return {name: sql.Identifier(namespace, name).as_string(connection) for name in names if name in existing}


def later_segments(connection: BoundedConnection, tables: dict[str, str]) -> list[str]:
    """The quoted, schema-qualified tables that inherit from `history`, given the result of `own_tables`."""
    names = segment_names(connection)[1:] if "history" in tables else []
    return [tables["history"].removesuffix('"history"') + f'"{name}"' for name in names]
