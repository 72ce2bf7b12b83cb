"""The bodies of the stream items that carry player inputs.

A gateway sends an input to the group of its room, keeps no copy and never resends it. The worker finds the
sender by its connection, among the room's subscribers.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, TypeAlias

from msgspec import Meta, Raw, Struct

from connserver.limits import LARGEST_INTEGER, NAME_CHARS, ROOM_NAME_CHARS

MAX_INPUT_DELAY_S: Final = 0.06
"""The longest time that an input waits for its room's tick."""


class InputFrame(Struct, array_like=True, gc=False):
    """The body of a `RequestKind.INPUT`: a client's frame in JSON or MessagePack.

    The gateway has checked that it decodes as this type; the worker checks the arguments. `number` is 0 for
    a call without an `id`, which the gateway has converted and which is answered in `OutputKind.RECEIVED`.
    `render_time`: the room's time that the player saw, or 0.
    """

    room: Annotated[str, Meta(max_length=ROOM_NAME_CHARS)]
    number: Annotated[int, Meta(ge=0, le=LARGEST_INTEGER)]
    method: Annotated[str, Meta(max_length=NAME_CHARS)]
    arguments: Raw
    render_time: float = 0.0


InputMethods: TypeAlias = dict[str, float]
"""The body of `OutputKind.INPUT_METHODS`, which has no targets: the methods that accept inputs, each with a
period in seconds. Its inputs run at the multiples of that period in Unix time, or on arrival if it is 0.
A key such as `realm:` stands for all inputs to the zones of that world. A worker sends it when a stream opens
and whenever it changes.
"""

Receipts: TypeAlias = list[str | dict[str, Any]]
"""The body of `OutputKind.RECEIVED`, with one item for each target: the method's name if the call was
accepted, or else the error reply. A connection appears once for each of its calls, in their order."""
