"""A turn: what a worker produces in one event loop iteration, committed and sent as a unit. No I/O.

Handlers and features add to the group's one `TurnBuilder`. *Images* are the new stored forms of objects,
*outputs* go to clients through their gateways, and *outbox messages* go to other groups. `finish` returns all
of that as a `Turn`, which `partition.serving.commit_queue` holds until it is safe to send.

Invariants:

* All changes of a turn form one log entry, and no output leaves before that entry has committed, except
  through `partition.serving.early_outputs`.
* The entry also has the turn's outputs, so that the next primary can deliver a reply whose changes have
  committed. UNLOGGED_OUTPUTS, such as state updates, are left out.
* A turn without images has no entry, unless it `logs_outputs`. If it reveals state, it `needs_barrier`: a
  primary that was deposed without noticing must not tell a player a balance that its successor has changed.
* The outputs for one gateway keep their order. Every method that adds one first sends what was postponed, so
  an event cannot overtake an earlier change of shared state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import compress

from msgspec import Struct, field

from connserver.cluster.messages import AdminReply, Entry, Image, OutputBatch, OutputKind, RecordedEntry
from connserver.cluster.messages.streams import UNLOGGED_OUTPUTS
from connserver.limits import ENTRY_BYTES
from connserver.protocol.model import Message, pack
from partition.kernel.handlers.causes import Causes

TURN_BYTES = 4 << 20
"""A turn ends early once its entry reaches this size, because an entry is sent as one message."""

TARGET_BYTES = 5
"""Size of one connection in an output's list of targets."""

IMAGE_BYTES = 64
"""Size of an image in an entry, without its data (approximate)."""

CLEANUP_BYTES_PER_TICK = 256 << 10
"""How much one tick may add to an entry by ending expired sessions and idle rooms. The sessions of a crashed
gateway all expire together, and ending them in one tick would look like a hung worker.
"""

_STATE, _FRAME = int(OutputKind.STATE), int(OutputKind.FRAME)


class Turn(Struct):
    """A finished turn. `entry` is None if there is nothing to commit.

    * `outbox_messages`: (target group, number, body). The number is 0 for volatile messages.
    * `confirmations`: (source group, number). The source's messages through that number are in this entry or
      an earlier one.
    * `opened`: the serials of streams from other groups that start with such a confirmation.
    * `replies`: replies to admin requests.
    * `reads`: whether the outputs may reveal the group's state.
    * `answers_query`: a volatile message has state that another group will take as current.
    * `after_commit`: starts the work outside the cluster that the entry records.
    """

    entry: Entry | None = None
    outputs: list[OutputBatch] = field(default_factory=list)
    outbox_messages: list[tuple[int, int, bytes]] = field(default_factory=list)
    confirmations: list[tuple[int, int]] = field(default_factory=list)
    opened: list[int] = field(default_factory=list)
    replies: list[AdminReply] = field(default_factory=list)
    reads: bool = True
    answers_query: bool = False
    after_commit: Sequence[Callable[[], None]] = ()

    @property
    def empty(self) -> bool:
        """Whether there is nothing to commit and nothing to send."""
        return self.entry is None and not (
            self.outputs or self.outbox_messages or self.confirmations or self.replies
        )

    @property
    def needs_barrier(self) -> bool:
        """Whether the turn sends state that it has read (replies, errors, events), which must not be
        stale.
        """
        for batch in self.outputs if self.reads else ():
            if not UNLOGGED_OUTPUTS.issuperset(batch.kinds):
                return True
        return bool(self.replies or self.answers_query)


def without_volatile(batch: OutputBatch) -> OutputBatch | None:
    """The outputs that belong in the log; None if there are none."""
    if UNLOGGED_OUTPUTS.isdisjoint(batch.kinds):
        return batch
    is_logged = [kind not in UNLOGGED_OUTPUTS for kind in batch.kinds]
    if not any(is_logged):
        return None
    targets = list(compress(batch.targets, is_logged))
    kinds = list(compress(batch.kinds, is_logged))
    answers = list(compress(batch.answers, is_logged))
    bodies = list(compress(batch.bodies, is_logged))
    return OutputBatch(batch.gateway, targets, kinds, answers, bodies)


class TurnBuilder(Struct):
    """The current turn. A later image of an object replaces an earlier one, and outputs keep their order.

    * `now`: the current time of the group, in Unix seconds.
    * `world_time`: that moment on the clock of movement; see `Context.world_time`.
    * `size`: an upper estimate of the entry's size in bytes.
    * `absent_gateways`: the boots of gateways that are presumed dead. Their outputs are dropped.
    * `end_if_large`: ends the turn if it is large. Long loops call it wherever they can safely commit.
    * `causes`: why objects have changed, or None if no history is recorded.
    * `writes`: the total number of images added, across all turns.
    * `is_due`: the turn has writes that must not be delayed any further.
    * `logs_outputs`: the turn gets an entry even without images. That keeps its outputs for a gateway that is
      not connected, which matters if no resent request would produce them again.
    * `answers_query`: see `Turn`.
    * `replies`: replies to admin requests.
    """

    now: float = 0.0
    world_time: float = 0.0
    end_if_large: Callable[[], None] = lambda: None
    size: int = 0
    absent_gateways: set[int] = field(default_factory=set)
    causes: Causes | None = None
    writes: int = 0
    is_due: bool = False
    logs_outputs: bool = False
    answers_query: bool = False
    replies: list[AdminReply] = field(default_factory=list)
    _images: dict[int, Image] = field(default_factory=dict)
    _outputs: dict[int, OutputBatch] = field(default_factory=dict)
    _outbox_messages: list[tuple[int, int, bytes]] = field(default_factory=list)
    _confirmations: dict[int, int] = field(default_factory=dict)
    _reads: bool = False
    _after_commit: list[Callable[[], None]] = field(default_factory=list)
    _postponed: Callable[[], None] | None = None

    @contextmanager
    def ended_by(self, end_if_large: Callable[[], None]) -> Iterator[None]:
        """Use another `end_if_large` inside the `with` block."""
        usual, self.end_if_large = self.end_if_large, end_if_large
        try:
            yield
        finally:
            self.end_if_large = usual

    @property
    def has_changes(self) -> bool:
        """Whether something has to be committed."""
        return bool(self._images)

    @property
    def changes(self) -> Iterable[Image]:
        """The images that have to be committed."""
        return self._images.values()

    @property
    def is_awaited(self) -> bool:
        """Whether something is sent or started when the turn has committed, or it `is_due`."""
        sends = (
            self._outputs or self._postponed or self._outbox_messages or self._confirmations or self.replies
        )
        return bool(sends or self._after_commit or self.is_due)

    @property
    def batches(self) -> Iterable[OutputBatch]:
        """The turn's outputs so far."""
        return self._outputs.values()

    def outputs_for(self, gateway: int) -> OutputBatch | None:
        """The turn's outputs to a gateway so far."""
        return self._outputs.get(gateway)

    def postpone(self, send: Callable[[], None], size: int) -> None:
        """Call `send` just before the next output, or at the end of the turn.

        This coalesces repeated changes into one message. `size` estimates its bytes. All calls before the
        next output must pass the same function.
        """
        assert self._postponed in (None, send)
        self._postponed = send
        self.size += size

    def send_postponed(self) -> None:
        """Produce the postponed outputs."""
        send, self._postponed = self._postponed, None
        if send is not None:
            send()

    def image(self, image: Image) -> None:
        """Add the new state of an object."""
        self._images[image.oid] = image
        self.writes += 1
        self.size += IMAGE_BYTES + len(image.data or b"")

    def images(self, images: dict[int, Image], data_bytes: int) -> None:
        """Add the new states of several objects, whose data has this total size."""
        self._images.update(images)
        self.writes += len(images)
        self.size += IMAGE_BYTES * len(images) + data_bytes

    def output(
        self,
        gateway: int,
        connections: list[int],
        kind: OutputKind,
        body: bytes,
        answer: int = 0,
        *,
        reads: bool = True,
    ) -> None:
        """Send one payload to connections of one gateway.

        `answer` is the sequence number of the request that it replies to. `reads` is set if the payload may
        reveal the group's state, in which case it must not be stale.
        """
        if self._postponed is not None:
            self.send_postponed()
        batch = self._outputs.get(gateway)
        if batch is None:
            batch = self._outputs[gateway] = OutputBatch(gateway, [], [], [], [])
        batch.targets.append(connections)
        number = int(kind)  # encoding an integer costs a third of encoding an Enum
        if reads and number not in UNLOGGED_OUTPUTS:
            self._reads = True
        batch.kinds.append(number)
        batch.answers.append(answer)
        batch.bodies.append(body)
        self.size += len(body) + TARGET_BYTES * len(connections)

    def state_update(self, connections: Mapping[int, list[int]], body: bytes) -> None:
        """Send one `OutputKind.STATE` to connections of several gateways. It is not logged."""
        if self._postponed is not None:
            self.send_postponed()
        for gateway, targets in connections.items():
            batch = self._outputs.get(gateway)
            if batch is None:
                batch = self._outputs[gateway] = OutputBatch(gateway, [], [], [], [])
            batch.targets.append(targets)
            batch.kinds.append(_STATE)
            batch.answers.append(0)
            batch.bodies.append(body)
            self.size += len(body) + TARGET_BYTES * len(targets)

    def world_frames(self, gateway: int, frames: Mapping[int, bytes]) -> None:
        """Send connections of one gateway an `OutputKind.FRAME` each. They are not logged."""
        if self._postponed is not None:
            self.send_postponed()
        batch = self._outputs.get(gateway)
        if batch is None:
            batch = self._outputs[gateway] = OutputBatch(gateway, [], [], [], [])
        for connection in frames:
            batch.targets.append([connection])
        batch.kinds.extend([_FRAME] * len(frames))
        batch.answers.extend([0] * len(frames))
        batch.bodies.extend(frames.values())
        self.size += sum(map(len, frames.values())) + TARGET_BYTES * len(frames)

    def message(
        self, gateway: int, connection: int, kind: OutputKind, message: Message, answer: int = 0
    ) -> None:
        """Pack a message and send it to one connection."""
        self.output(gateway, [connection], kind, pack(message), answer)

    def outbox_message(self, target: int, number: int, body: bytes) -> None:
        """Send a message to another group. Number 0 marks a volatile message, which may be lost."""
        self._outbox_messages.append((target, number, body))

    def confirm_outbox(self, source: int, upto: int) -> None:
        """Confirm another group's messages through `upto`."""
        self._confirmations[source] = upto

    def after_commit(self, start: Callable[[], None]) -> None:
        """Call `start` once this turn's changes have committed. It must not change the group."""
        assert self._images
        self._after_commit.append(start)

    def finish(self) -> Turn:
        """Return the finished turn and begin the next one."""
        if self._postponed is not None:
            self.send_postponed()
        outputs = [batch for batch in self._outputs.values() if batch.kinds]
        if self.absent_gateways:
            outputs = [batch for batch in outputs if batch.gateway not in self.absent_gateways]
        entry = None
        if self._images or (self.logs_outputs and outputs):
            logged = list(filter(None, map(without_volatile, outputs)))
            entry = Entry(list(self._images.values()), logged)
            causes = self.causes.take(ENTRY_BYTES // 2 - self.size) if self.causes is not None else None
            if causes:
                entry = RecordedEntry(entry.images, entry.outputs, causes=causes)
        turn = Turn(
            entry, outputs, self._outbox_messages, list(self._confirmations.items()), reads=self._reads
        )
        if self.replies:
            turn.replies, self.replies = self.replies, []
        if self._after_commit:
            turn.after_commit, self._after_commit = self._after_commit, []
        self._images = {}
        self._outputs = {}
        self._outbox_messages = []
        self._confirmations = {}
        if self.answers_query:
            turn.answers_query = True
            self.answers_query = False
        self._reads = False
        self.is_due = False
        self.logs_outputs = False
        self.size = 0
        return turn
