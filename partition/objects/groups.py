"""How a partition group remembers that groups were divided; see `partition.group.administration.split`."""

from __future__ import annotations

from typing import Final

from connserver.cluster.messages import Image
from connserver.protocol.ids import Groups
from partition.objects.store import Store
from partition.objects.stored_form import read_fields

GROUPS: Final = "cs.groups"
GROUPS_LOCAL: Final = 0x9_0000
"""Kind, and local id in the group's first partition, of the object with the groups that it knows: `firsts`
has the first partition of each. There is none until a group was divided."""

NEXT: Final = "cs.next"
NEXT_LOCAL: Final = 0x9_0001
"""The same of the object in which group 0 keeps the list up to the group that is made next, or was made
last."""


def groups_in(image: Image) -> Groups:
    """The groups in such an object. DamagedObject if it cannot be read."""
    return Groups(tuple(read_fields(image)["firsts"]))


def known_groups(store: Store, initial: Groups) -> Groups:
    """What the group with these objects knows. `initial`: the groups with which the cluster began."""
    image = next(store.images(GROUPS), None)
    return initial if image is None else groups_in(image)
