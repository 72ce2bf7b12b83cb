"""The stream item that carries a change of a room's fast fields.

The worker packs a change once, in both forms that clients read. An update is self-contained, so a gateway
needs nothing from earlier ones, which may have been lost or come from another worker.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from connserver.cluster.messages.streams import OutputKind
from connserver.protocol.model import Message, unpack
from connserver.protocol.records import Row, record_reader

Acks: TypeAlias = dict[int, dict[int, int]]
"""A gateway's boot → connection → the number to acknowledge."""


class StateUpdate(Row, gc=False):
    """The body of an `OutputKind.STATE`.

    `plain`: the packed `room.shared` message. `compact`: the packed list `[time, set]` or `[time, set,
    gone]`, with numbers for names. `names`: the packed map from exactly those numbers to their names; a later
    update may use a number for another name. Both may be empty if no subscriber reads them.
    `acks`: the new acknowledgements. All gateways get the same bytes, and each picks its own.
    """

    room: str
    plain: bytes
    compact: bytes
    names: bytes
    acks: Acks


read_update: Final = record_reader(StateUpdate)


def message_for(gateway: int, connection: int, kind: int, body: bytes) -> Message:
    """The message in an output, as a client without compact updates receives it. For simulated gateways."""
    if kind != OutputKind.STATE:
        return unpack(body)
    update = read_update(body)
    message = unpack(update.plain)
    if ack := update.acks.get(gateway, {}).get(connection):
        message["ack"] = ack
    return message
