"""Rounds number the time of a cluster, so that the archive can hold all groups as of one moment.

* A group is in one round at a time, which never falls. It is stored as a system object, so that everything
  that a log entry changes belongs to the round that the group is in after it.
* A message that can change something in another group carries the sender's round, and the receiver enters
  that round first. So an effect is never in an earlier round than its cause, and what all groups were at the
  end of a round is one consistent world: each call between groups has had its effect there, or is still kept
  by its sender.
* PostgreSQL has the present round. `partition.archive.rounds` begins the next one.

A cluster with one group stays in round 0.
"""

from __future__ import annotations

from typing import Final

import msgpack

from connserver.cluster.messages import Image
from connserver.protocol.ids import object_id
from partition.objects.store import Store

ROUND: Final = "cs.round"
ROUND_LOCAL: Final = 0x7_0000
"""Local id, in the group's first partition, of the object with the group's round."""


def round_in(image: Image) -> int:
    """The round that such an object says."""
    assert image.data is not None
    number: int = msgpack.unpackb(image.data)["round"]
    return number


def stored_round(store: Store, first_partition: int) -> int:
    """The round of the group with these objects."""
    image = store.image(object_id(first_partition, ROUND_LOCAL))
    return 0 if image is None else round_in(image)
