"""The SQL that creates the archive's tables, by schema version.

A new database runs all versions in order, an existing database runs those it lacks, and a restored backup
runs them after its rows are loaded. Released versions never change. To change the schema, add a version here
and assign it to a feature level in `feature_levels.SCHEMAS`.
"""

from __future__ import annotations

from typing import Final

# The cluster's identity, the archived position of each group, and the object images.
# Rows are updated often. The low fillfactor leaves room for updates that change no index (HOT updates).
_V0001: Final = (
    """
    CREATE TABLE cluster (
        name text NOT NULL,
        format integer NOT NULL,
        partition_groups integer NOT NULL CHECK (partition_groups BETWEEN 1 AND 65536),
        created_at timestamptz NOT NULL DEFAULT now(),
        only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row)
    )
    """,
    """
    CREATE TABLE partition_groups (
        group_id integer PRIMARY KEY,
        era bigint NOT NULL,
        view bigint NOT NULL,
        archived_op bigint NOT NULL,
        first_partition integer NOT NULL,
        last_partition integer NOT NULL,
        updated_at timestamptz NOT NULL DEFAULT now(),
        CHECK (0 <= first_partition AND first_partition <= last_partition AND last_partition <= 65535)
    ) WITH (fillfactor = 50)
    """,
    """
    CREATE TABLE objects (
        oid bigint PRIMARY KEY,
        kind text NOT NULL,
        schema integer NOT NULL,
        data bytea NOT NULL
    ) WITH (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.05)
    """,
    "COMMENT ON COLUMN objects.oid IS 'the unsigned 64-bit id as a signed number: partitions from 32768 "
    "up are negative'",
    "COMMENT ON COLUMN partition_groups.archived_op IS 'objects holds the group as it was after this "
    "operation of its replicated log'",
)

# The id of the cluster that owns the archive; NULL until a cluster claims it.
_V0002: Final = ("ALTER TABLE cluster ADD COLUMN id text CHECK (id ~ '^[0-9a-f]{16}$')",)

# Snapshot epochs (rounds), so that `objects` is always a consistent snapshot: see `partition.archive.rounds`.
_V0003: Final = (
    "ALTER TABLE cluster ADD COLUMN round bigint NOT NULL DEFAULT 0, ADD COLUMN round_at timestamptz NOT "
    "NULL DEFAULT now(), ADD COLUMN complete bigint NOT NULL DEFAULT 0, ADD COLUMN complete_at "
    "timestamptz",
    "UPDATE cluster SET round = 1 WHERE partition_groups > 1",
    "ALTER TABLE partition_groups ADD COLUMN round bigint NOT NULL DEFAULT 0, ADD COLUMN changed bigint "
    "NOT NULL DEFAULT 0, ADD COLUMN exact bigint NOT NULL DEFAULT 0",
    """
    CREATE TABLE newer (
        round bigint NOT NULL,
        oid bigint NOT NULL,
        kind text NOT NULL,
        schema integer NOT NULL,
        data bytea,
        PRIMARY KEY (round, oid)
    ) WITH (fillfactor = 80, autovacuum_vacuum_scale_factor = 0.05)
    """,
    "COMMENT ON TABLE objects IS 'the whole world as it was at cluster.complete_at'",
    "COMMENT ON TABLE newer IS 'changes since then; data is null if the object was deleted'",
    "COMMENT ON COLUMN cluster.round IS 'the present round; 0 if there is only one partition group'",
    "COMMENT ON COLUMN cluster.complete IS 'the last round that objects contains; 0: none yet'",
    "COMMENT ON COLUMN partition_groups.archived_op IS 'objects and newer hold the group as it was after "
    "this operation of its replicated log'",
    "COMMENT ON COLUMN partition_groups.round IS 'of the archived state: all earlier rounds are archived'",
    "COMMENT ON COLUMN partition_groups.changed IS 'the last round in which objects have changed'",
    "COMMENT ON COLUMN partition_groups.exact IS 'earlier rounds lack this group as it was at their end'",
)

# The history of changes: see `partition.archive.history`.
_V0004: Final = (
    """
    CREATE TABLE history (
        oid bigint NOT NULL,
        op bigint NOT NULL,
        number integer NOT NULL,
        round bigint NOT NULL,
        action uuid NOT NULL,
        depth integer NOT NULL,
        at timestamptz NOT NULL,
        user_oid bigint NOT NULL,
        user_name text NOT NULL,
        called text NOT NULL,
        kind text NOT NULL,
        schema integer NOT NULL,
        former bytea,
        patch bytea,
        PRIMARY KEY (oid, op, number)
    )
    """,
    "CREATE INDEX history_action ON history (action)",
    "CREATE INDEX history_user ON history (user_oid, action) WHERE user_oid <> oid AND user_oid <> 0",
    """
    CREATE TABLE history_groups (
        group_id integer PRIMARY KEY,
        op bigint NOT NULL,
        since timestamptz NOT NULL
    ) WITH (fillfactor = 50)
    """,
    "COMMENT ON TABLE history IS 'why objects have changed, with what they were before'",
    "COMMENT ON COLUMN history.action IS 'the same for all that followed from one request, timer or command'",
    "COMMENT ON COLUMN history.depth IS 'how many callbacks of the action have led to this one'",
    "COMMENT ON COLUMN history.former IS 'objects.data before the change; null with a patch, or if there "
    "was no object'",
    "COMMENT ON TABLE history_groups IS 'history has all changes of the group from since to op'",
)

MIGRATIONS: Final = {"0001": _V0001, "0002": _V0002, "0003": _V0003, "0004": _V0004}
"""The statements of each version, oldest first. Versions have four digits and are compared as strings."""


def statements_between(after: str, upto: str) -> list[str]:
    """Return the statements that migrate schema version `after` ("" for an empty database) to `upto`."""
    return [
        statement
        for version, statements in MIGRATIONS.items()
        if after < version <= upto
        for statement in statements
    ]
