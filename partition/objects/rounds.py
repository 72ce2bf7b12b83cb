"""Rounds are a logical clock for the cluster, so that the archive can hold a consistent cut of all groups.

* A group is in one round at a time, and its round never decreases. The round is stored as a system object, so
  all changes of a log entry belong to the round that the group is in after that entry.
* A message that can change another group carries the sender's round, and the receiver enters that round
  first. An effect is therefore never in an earlier round than its cause, and the states of all groups at the
  end of a round are consistent: each call between groups has either taken effect or is still in the sender's
  outbox.
* PostgreSQL holds the current round. `partition.archive.rounds` starts the next one.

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
    """Decode the round from a `ROUND` object."""
    assert image.data is not None
    number: int = msgpack.unpackb(image.data)["round"]
    return number


def stored_round(store: Store, first_partition: int) -> int:
    """Return the round of the group that owns this store."""
    image = store.image(object_id(first_partition, ROUND_LOCAL))
    return 0 if image is None else round_in(image)
