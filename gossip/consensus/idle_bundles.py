"""Repeated bundles: the heartbeats and acknowledgements of idle groups, handled without a loop over them.

A bundle is *idle* when no message in it changed anything. If the same bundle arrives again and none of its
groups has changed in between, it shows only that its sender is alive: the time is noted once, and the same
acknowledgements are sent again. Before a replica's times are read, `update_clocks` must be called. In the
same way a turn that contained only this node's own heartbeats is kept as `heartbeats` and published again
until a group changes. So the cost of idle groups does not depend on their number.

Invariant: any change of a group calls `invalidate`. This includes a message that differs from the peer's
last one but changes nothing else. Otherwise, when the peer returned to the earlier message, it would match
the old bundle and be ignored: a worker that became ready would not be noticed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from math import inf

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Prepare, PrepareOk, ReplicaMessage

Slot = tuple[str, type]
"""A bundle's sender, and the type of its first message: Prepare or PrepareOk."""
NoteAlive = Callable[[str, ReplicaMessage, float, float], None]
"""(sender, message, time received, time acknowledged)"""


class IdleBundle:
    """One bundle, the acknowledgements that it causes, and when it was last received and acknowledged."""

    __slots__ = ("acked_at", "acks", "at", "messages")

    def __init__(
        self, messages: tuple[ReplicaMessage, ...], acks: tuple[ReplicaMessage, ...], at: float
    ) -> None:
        self.messages = messages
        self.acks = acks
        self.at = at
        self.acked_at = at if acks else -inf


class IdleBundles:
    """A node's idle bundles: at most one of heartbeats and one of acknowledgements per peer.

    `heartbeats` caches this node's own heartbeats. It is empty while any group has something else to send.
    """

    def __init__(self, note_alive: NoteAlive) -> None:
        self.heartbeats: tuple[ReplicaMessage, ...] = ()
        self._in_heartbeat = False
        self._unchanged: list[tuple[str, tuple[ReplicaMessage, ...]]] = []  # bundles of this turn
        self._note_alive = note_alive
        self._bundles: dict[Slot, IdleBundle] = {}
        self._slots: dict[GroupId, list[Slot]] = {}
        """By group: the keys of the `_bundles` that mention it."""

    def match(self, sender: str, messages: tuple[ReplicaMessage, ...], now: float) -> IdleBundle | None:
        """The idle bundle that equals these messages, with its time updated; None if there is none."""
        if not messages:
            return None
        bundle = self._bundles.get((sender, type(messages[0])))
        if bundle is None or bundle.messages != messages:
            return None
        bundle.at = now
        return bundle

    def is_valid(self, sender: str, bundle: IdleBundle) -> bool:
        """Whether no group in it has changed, so that its acknowledgements are still true."""
        return self._bundles.get((sender, type(bundle.messages[0]))) is bundle

    def note_unchanged(self, sender: str, messages: tuple[ReplicaMessage, ...]) -> None:
        """Record that a bundle changed no replica."""
        self._unchanged.append((sender, messages))

    def forget_unchanged(self) -> None:
        """Keep no bundle of this turn, because its acknowledgements are incomplete."""
        self._unchanged.clear()

    def begin_heartbeat(self) -> None:
        """Record that every replica publishes its heartbeat in this turn."""
        self._in_heartbeat = True

    def end_turn(
        self,
        eventful: bool,
        published: Sequence[ReplicaMessage],
        sent: Mapping[str, Sequence[ReplicaMessage]],
        now: float,
    ) -> None:
        """If this turn contained only heartbeats and acknowledgements, keep them to be repeated.

        `eventful`: the turn has something to write, or effects for the shell.
        """
        is_heartbeat_turn, self._in_heartbeat = self._in_heartbeat, False
        unchanged, self._unchanged = self._unchanged, []
        if eventful or not (is_heartbeat_turn or unchanged):
            return
        if published and not is_heartbeat_turn and tuple(published) != self.heartbeats:
            return
        if any(type(message) is not PrepareOk for messages in sent.values() for message in messages):
            return
        if is_heartbeat_turn:
            if any(type(message) is not Prepare or message.entries for message in published):
                return
            self.heartbeats = tuple(published)
        slots = [(sender, type(messages[0])) for sender, messages in unchanged]
        for (sender, kind), (_, messages) in zip(slots, unchanged, strict=True):
            acks = tuple(sent.get(sender, ())) if kind is Prepare else ()
            groups = {message.group for message in messages}
            # an acknowledgement of another group would be repeated even when that group has changed
            if slots.count((sender, kind)) == 1 and all(ack.group in groups for ack in acks):
                self._arm(sender, messages, acks, now)

    def _arm(
        self, sender: str, messages: tuple[ReplicaMessage, ...], acks: tuple[ReplicaMessage, ...], now: float
    ) -> None:
        """Remember messages that changed nothing and caused only `acks`."""
        slot = (sender, type(messages[0]))
        self._drop(slot)
        self._bundles[slot] = IdleBundle(messages, acks, now)
        for message in messages:
            self._slots.setdefault(message.group, []).append(slot)

    def invalidate(self, group: GroupId) -> None:
        """Forget the bundles that mention a changed group, so that their messages are processed again."""
        self.heartbeats = ()
        slots = self._slots.get(group)
        while slots:
            self._drop(slots[-1])

    def update_clocks(self) -> None:
        """Tell the replicas when their peers were last seen."""
        for (sender, _), bundle in self._bundles.items():
            for message in bundle.messages:
                self._note_alive(sender, message, bundle.at, bundle.acked_at)

    def _drop(self, slot: Slot) -> None:
        bundle = self._bundles.pop(slot, None)
        if bundle is None:
            return
        for message in bundle.messages:
            self._note_alive(slot[0], message, bundle.at, bundle.acked_at)
            self._slots[message.group].remove(slot)
