"""Changes the partition groups of the archived world.

`recover` can go back to a time before a group was split. The tables then list a group that the objects do not
know. The first worker to notice repeats the split, before any group continues.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups, even_groups, from_bigint, to_bigint
from connserver.storage.change_log import drop_change_log
from connserver.storage.connection import BoundedConnection, storage_errors
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.ranges import stored_groups
from connserver.storage.world import NEWEST
from partition.archive.sql import WHOLE_BOUNDS, lacks_split
from partition.features.sessions.eras import RESERVING_KINDS, StoredEra, reserved_ids
from partition.process.regrouping import KINDS, regrouped

READ_BEGUN: Final = "SELECT partition_groups, complete FROM cluster FOR UPDATE"
READ_KINDS: Final = "SELECT oid, kind, schema, data FROM objects WHERE kind = ANY(%s)"
READ_ERAS: Final = "SELECT group_id, era, first_partition FROM partition_groups WHERE archived_op > 0"
WRITE: Final = (
    "INSERT INTO objects (oid, kind, schema, data) VALUES (%s, %s, %s, %s) "
    "ON CONFLICT (oid) DO UPDATE SET kind = excluded.kind, schema = excluded.schema, data = excluded.data"
)


def regroup(
    connection: BoundedConnection,
    begun: int,
    after: Groups,
    round_: int,
    *,
    reserved: int = 0,
    is_split: bool = False,
    plugin_folders: Mapping[str, str] = {},
) -> None:
    """Give the world in `objects` these groups, in the current transaction; see `regrouped`.

    `begun` is the cluster's initial number of groups.
    """
    drop_change_log(connection)
    rows = connection.execute(READ_KINDS, (list(KINDS),))
    images = (Image(from_bigint(oid), *rest) for oid, *rest in rows)
    changes = regrouped(
        images,
        even_groups(begun),
        after,
        round_,
        now=time.time(),
        reserved=reserved,
        is_split=is_split,
        plugin_folders=plugin_folders,
    )
    write_images(connection, changes)


def archived_reserved_ids(connection: BoundedConnection) -> int:
    """Return the `reserved_ids` of the newest objects, even if other groups have not reached their round."""
    rows = connection.execute(NEWEST, {"kinds": list(RESERVING_KINDS)})
    return reserved_ids([Image(from_bigint(oid), kind, 1, data) for kind, oid, data in rows])


def add_missing_eras(connection: BoundedConnection) -> None:
    """Record the groups' eras in data that lacks them, so that they notice a recovery."""
    recorded = {from_bigint(oid) for oid, *_ in connection.execute(READ_KINDS, ([StoredEra.KIND],))}
    images = [StoredEra(group, era).image(first) for group, era, first in connection.execute(READ_ERAS)]
    write_images(connection, [image for image in images if image.oid not in recorded])


def write_images(connection: BoundedConnection, changes: list[Image]) -> None:
    """Change objects in `objects`, and delete those without data."""
    gone = [to_bigint(image.oid) for image in changes if image.data is None]
    connection.execute("DELETE FROM objects WHERE oid = ANY(%s)", (gone,))
    with connection.cursor() as cursor:
        cursor.executemany(
            WRITE,
            [
                (to_bigint(image.oid), image.kind, image.schema, image.data)
                for image in changes
                if image.data is not None
            ],
        )


def split_again(access: ArchiveAccess) -> None:
    """Split the objects to match the tables, unless another worker has already done so."""
    with (
        access.connect("division", WHOLE_BOUNDS) as connection,
        storage_errors(access.dsn),
        connection.transaction(),
    ):
        begun, complete = connection.execute(READ_BEGUN).fetchone() or (1, 0)
        if lacks_split(connection):
            regroup(connection, begun, stored_groups(connection), complete, is_split=True)
