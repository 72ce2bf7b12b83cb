"""The system objects in which a partition group records the splits that it knows of."""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject, read_fields

GROUPS: Final = "cs.groups"
GROUPS_LOCAL: Final = 0x9_0000
"""The kind and local id, in a group's first partition, of its list of groups. The field `firsts` has the
first partition of each group. The object does not exist until the first split.
"""

NEXT: Final = "cs.next"
NEXT_LOCAL: Final = 0x9_0001
"""The kind and local id of the object in which group 0 records the list of groups after the pending split, or
after the latest one.
"""


def groups_in(image: Image) -> Groups:
    """Decode a `GROUPS` or `NEXT` object. Raises DamagedObject if it cannot be read."""
    return Groups(tuple(read_fields(image)["firsts"]))


def known_groups(store: Store, initial: Groups) -> Groups:
    """Return the groups that this store knows of, or the cluster's `initial` groups before any split."""
    image = next(store.images(GROUPS), None)
    return initial if image is None else groups_in(image)


def reserved_groups(store: Store) -> list[int]:
    """Return the first partition of each group in the `NEXT` object; empty if it is missing or damaged."""
    image = next(store.images(NEXT), None)
    try:
        return [] if image is None else [*groups_in(image).firsts]
    except DamagedObject:
        return []
