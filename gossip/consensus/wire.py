"""Encodes bundles of replica messages, and decodes them with every field validated.

`Decoder` accepts only well-formed messages with bounded numbers, consecutive ops and matching entry
checksums. The messages for all nodes and those for each individual node are packed separately. `Encoder` and
`Decoder` cache the most recent of these, because idle groups repeat the same heartbeats and acknowledgements.
With 64 idle groups, this cache and the one in `replica` save nine tenths of the CPU time.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Annotated, NamedTuple, TypeAlias

from connserver.errors import WireError
from connserver.limits import WIRE_MESSAGE_BYTES
from connserver.protocol.records import Meta, Number, Row, pack_record, record_reader
from gossip.consensus import protocol as p

BUNDLE = 3
"""The tag of a bundle."""
NODE_NAME_CHARS = 64
MAX_CACHED = 16
"""Cached message tuples: two of heartbeats and two of acknowledgements per peer, plus a few spare."""
MAX_CACHED_BYTES = 65_536
"""The size of a thousand groups' heartbeats. Anything longer contains entries and never repeats."""

Messages = tuple[p.ReplicaMessage, ...]
NodeName: TypeAlias = Annotated[str, Meta(min_length=1, max_length=NODE_NAME_CHARS)]


class Bundle(NamedTuple):
    """What one node sent in one turn, as one receiver sees it.

    `own` holds the messages for this receiver alone. `answered` is the receiver's last beat that the sender
    had seen.
    """

    sender: str
    generation: int
    messages: Messages
    beat: int = 0
    own: Messages = ()
    answered: int = 0


class PackedPart(Row):
    """The messages of a bundle for a single node. `answered`: the last beat received from that node."""

    node: NodeName
    answered: Number
    messages: bytes


class PackedBundle(Row, tag=BUNDLE):
    """A bundle on the wire. `messages` are for all nodes; for `beat`, see `leases`."""

    sender: NodeName
    generation: Number
    beat: Number
    messages: bytes
    parts: tuple[PackedPart, ...]


_read_bundle = record_reader(PackedBundle)
_read_messages = record_reader(Messages)


class Encoder:
    """Encodes what one node sends, with a cache of the last messages per destination."""

    def __init__(self, sender: str) -> None:
        self._sender = sender
        self._last: dict[str, tuple[Messages, bytes]] = {}

    def encode(self, effect: p.Publish | p.SendTo, generation: int) -> bytes:
        if isinstance(effect, p.Publish):
            beat, common = effect.beat, self._encoded("", effect.messages)
            parts = tuple([self._part(ack) for ack in effect.acks])
        else:
            beat, common, parts = 0, NO_MESSAGES, (self._part(effect),)
        return pack_record(PackedBundle(self._sender, generation, beat, common, parts))

    def _part(self, effect: p.SendTo) -> PackedPart:
        return PackedPart(effect.node, effect.answered, self._encoded(effect.node, effect.messages))

    def _encoded(self, destination: str, messages: Messages) -> bytes:
        last = self._last.get(destination)
        if last is not None and last[0] == messages:
            return last[1]
        data = pack_record(messages)
        self._last[destination] = (messages, data)
        return data


class Decoder:
    """Decodes what one node receives, with a cache: equal bytes give the same objects."""

    def __init__(self, receiver: str) -> None:
        self._receiver = receiver
        self._recent: dict[bytes, Messages] = {}

    def decode(self, data: bytes) -> Bundle:
        """Decode a bundle. Raises WireError if it is invalid."""
        if len(data) > WIRE_MESSAGE_BYTES:
            raise WireError(f"bundle of {len(data)} bytes, at most {WIRE_MESSAGE_BYTES} are read")
        packed = _read_bundle(data)
        answered = 0
        own: Messages = ()
        for part in packed.parts:
            if part.node == self._receiver:
                answered, own = part.answered, self._messages(part.messages)
        common = self._messages(packed.messages)
        return Bundle(packed.sender, packed.generation, common, packed.beat, own, answered)

    def _messages(self, data: bytes) -> Messages:
        messages = self._recent.get(data)
        if messages is None:
            messages = decode_messages(data)
            if len(data) <= MAX_CACHED_BYTES:
                if len(self._recent) >= MAX_CACHED:
                    del self._recent[next(iter(self._recent))]
                self._recent[data] = messages
        return messages


def decode_messages(data: bytes) -> Messages:
    """The messages in these bytes; WireError if they are not valid."""
    messages: Messages = _read_messages(data)
    for message in messages:
        match message:
            case p.PrepareOk():
                pass  # nearly all of them
            case p.Prepare() | p.Entries():
                if message.entries:
                    _check_entries(message)
            case p.GetView() | p.Fetch() | p.JoinView():
                _check_outline(message.outline)
            case p.RecoverResponse() | p.Form() | p.FormOk():
                _check_placement(message.placement)
            case p.CurrentConfig():
                _check_placement(message.nodes)
    return messages


def _check_entries(message: p.Prepare | p.Entries) -> None:
    """Validate ops, views and checksums in a single loop, because every entry passes through here."""
    prev_op, prev_view = message.prev_op, message.prev_view
    for entry in message.entries:
        prev_op += 1
        if entry.op != prev_op or not prev_view <= entry.view <= message.view:
            raise WireError(
                f"entry {entry.op} of view {entry.view} does not follow {prev_op - 1} of view {prev_view}"
            )
        if entry.crc != p.entry_crc(prev_op, entry.payload):
            raise WireError(f"entry {prev_op} does not match its checksum")
        prev_view = entry.view


def _check_placement(names: p.ReplicaNodes) -> None:
    if len(names) not in (1, 3) or len(set(names)) != len(names):
        raise WireError("a placement must name one node or three different ones")
    if not all(0 < len(name) <= NODE_NAME_CHARS for name in names):
        raise WireError(f"a node name must have 1 to {NODE_NAME_CHARS} characters")


def _check_outline(outline: p.Outline) -> None:
    runs = outline.runs
    rising = all(a[0] < b[0] and a[1] < b[1] for a, b in pairwise(runs))
    if not (outline.base <= outline.commit <= outline.head and rising):
        raise WireError("the numbers of an outline must increase")
    if runs and runs[-1][0] > outline.head:
        raise WireError("the last run of an outline must not begin above its head")


NO_MESSAGES = pack_record(())
