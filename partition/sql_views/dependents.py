"""Recreates the views that operators have built on ours, which PostgreSQL drops when ours are replaced."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import psycopg

from connserver.storage.connection import BoundedConnection

READ_SCRIPTS: Final = """
SELECT oid::regclass::text, concat_ws(
    ';',
    format(
        'CREATE VIEW %%s.%%I %%s AS %%s', relnamespace::regnamespace, relname,
        'WITH (' || array_to_string(reloptions, ',') || ')', pg_get_viewdef(oid)
    ),
    format('COMMENT ON VIEW %%s IS %%L', oid::regclass, obj_description(oid, 'pg_class')),
    format('ALTER VIEW %%s OWNER TO %%s', oid::regclass, relowner::regrole),
    (
        SELECT string_agg(format(
            'GRANT SELECT %%s ON %%s TO %%s %%s', '(' || quote_ident(attname) || ')', pg_class.oid::regclass,
            CASE WHEN grantee = 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
            CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END
        ), ';')
        FROM (
            SELECT relacl AS acl, NULL AS attname
            UNION ALL SELECT attacl, attname FROM pg_attribute WHERE attrelid = pg_class.oid
        ) AS lists, aclexplode(acl)
        WHERE privilege_type = 'SELECT'
    )
)
FROM pg_class WHERE relkind = 'v' AND oid::regclass::text = ANY(%s)
"""
"""Materialized views are left out, because filling one would run its query while all readers are blocked."""


def read_scripts(connection: BoundedConnection, views: Iterable[str]) -> dict[str, str]:
    """Return the statements that create each view, with its options, comment, owner and readers."""
    return dict(connection.execute(READ_SCRIPTS, (list(views),)).fetchall())


def recreate(connection: BoundedConnection, scripts: Mapping[str, str], dropped: set[str]) -> set[str]:
    """Recreate dropped views, and return those for which that is impossible."""
    missing = set(dropped)
    while True:  # a view may need another that comes later
        count = len(missing)
        for name in sorted(missing & scripts.keys()):
            if _try_script(connection, scripts[name]):
                missing.remove(name)
        if len(missing) == count:
            return missing


def _try_script(connection: BoundedConnection, script: str) -> bool:
    try:
        with connection.transaction():
            connection.execute(script.encode())
    except psycopg.ProgrammingError, psycopg.DataError, psycopg.NotSupportedError:
        return False  # it uses a column that has changed, or we cannot act for its owner
    return True
