"""Creates the object of each `GameState`, and keeps a stored replica of it in every group.

The object's group sends each change through the outbox, ahead of the handler's other effects. A message is
addressed to a range of partitions, so a group that has split passes it on. The replicas are stored under a
fixed ID, so a split copies them.

Until a group has its first replica, a world's state has its defaults there, and handlers that read a state of
the game wait.

Invariant: while a group declares a state, it never loses its replica, and never replaces it by an older one,
or by one that its plugins cannot read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, ClassVar, Final

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import PARTITIONS, object_id
from connserver.protocol.objects import Object
from connserver.protocol.packing import reusable_packer
from connserver.protocol.records import field, replace
from partition.declared.world_table import StateKind
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.state_events import StateEvents
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers import policies
from partition.kernel.handlers.blocked import DataMissing
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.outbox import Outbox
from partition.kernel.signals import Signal
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.world_operations import ReplicateState, StateReplica, StateWanted
from partition.objects.schema.kinds import Kind

STATES_LOCAL: Final = 0xD_0000
"""The local ID of the record, in the group's first partition."""

RETRY_S: Final = 2.0
"""The pause after `on_start` has failed, and between attempts to reach a group that is down."""

ALL_PARTITIONS: Final = 0, PARTITIONS - 1

GAME_PREFIX: Final = "game:"
"""Begins the key of a replica that belongs to no world. Any other key is the name of a world."""

_pack = reusable_packer()


class StoredStates(StoredRecord):
    """A group's replicas, by key.

    `published` has the packed fields that its clients have, by the name of the state. A new primary cannot
    derive them from the replicas, because it may have other plugins. Clients can have earlier fields of the
    states in `merging`; see `state_events`.
    """

    KIND: ClassVar[str] = "cs.world.states"

    replicas: dict[str, StateReplica]
    published: dict[str, bytes] = field(default_factory=dict)
    merging: list[str] = field(default_factory=list)


class States:
    """The states of the game and of its worlds, as one group knows them."""

    def __init__(
        self,
        group: int,
        *,
        objects: SystemObjects,
        outbox: Outbox,
        outcomes: GroupOutcomes,
        router: CallRouter,
        sessions: SessionRegistry,
    ) -> None:
        self.changed: Signal[[StateKind]] = Signal()
        """A replica has arrived. An outcome may be half applied, so listeners must not run handlers."""
        self.events = StateEvents(self._estimate_clients)
        self._sessions = sessions
        self._group = group
        self._dispatcher = outcomes.dispatcher
        self._store = outcomes.dispatcher.store
        self._objects = objects
        self._outbox = outbox
        self._outcomes = outcomes
        self._router = router
        self._turn = objects.turn
        self._oid = object_id(router.groups.firsts[group], STATES_LOCAL)
        self._declared: dict[int, StateKind] = {}
        """By the ID of their objects."""
        self._stored = StoredStates({})
        self._copies: dict[StateKind, Object] = {}
        """The read-only objects that handlers get, built from the replicas."""
        self._postponed: dict[StateWanted, None] = {}
        """The requests to repeat. They are not stored, because a new primary sends all its states."""
        self._retry_at = 0.0
        """When to repeat `_postponed`, in world time."""
        self._overdue_at = 0.0
        """From this Unix time on, a missing or unreadable replica counts as overdue."""
        router.handle(StateWanted, self._on_wanted)
        router.handle(ReplicateState, self._distribute)

    def load(self) -> None:
        """Read the replicas, before a new primary or new plugins run any handler."""
        self._declared = {state.oid: state for state in self._dispatcher.plugins.all_states}
        self._stored = self._objects.get(self._oid, StoredStates) or StoredStates({})
        self.events.load(self._stored.published)
        self._copies = {}
        self._overdue_at = self._turn.now + STALLED_LOAN_S
        for state in self._declared.values():
            self._outcomes.image_listeners[state.kind.name] = self._on_image
            replica = self._stored.replicas.get(_key(state))
            if replica is not None or state.world:
                with suppress(PluginLoadError):
                    self._copies[state] = _new_copy(state, replica)

    def refresh(self) -> None:
        """Renew the replicas, because `cs-cluster recover` can roll back either side, and update clients."""
        for name in self._stored.merging:  # which client has what was only in memory
            self.events.send_full(name, self._stored.published[name])
        for oid, state in self._declared.items():
            if self._router.is_local(oid):
                self._on_change(oid)
            else:
                self._router.send(oid, _wanted(state, *self._router.groups.partitions(self._group)))
            self._publish(state)
        for key, replica in list(self._stored.replicas.items()):
            if key.startswith(GAME_PREFIX) and replica.oid not in self._declared:
                self._forget(replica)
        self._flush(at_once=True)

    def _forget(self, replica: StateReplica) -> None:
        """Drop a removed state, whose replica would be outdated if the state returned."""
        self._set_published(replica.key.removeprefix(GAME_PREFIX), {})
        if not self._router.is_local(replica.oid):  # the object's group continues from its version
            del self._stored.replicas[replica.key]
            self._objects.put(self._oid, self._stored)

    # --- for handlers and clients ---

    def read(self, state: StateKind) -> Object:
        """Return the read-only copy. Raises DataMissing, or PluginLoadError if it stays unreadable."""
        if state in self._copies:
            return self._copies[state]
        replica = self._stored.replicas.get(_key(state))
        is_overdue = self._turn.now >= self._overdue_at
        if state.world or (replica is not None and is_overdue):
            return _new_copy(state, replica)
        problem = f"the state {state.name} has not arrived from group {self._router.groups.of(state.oid)} yet"
        raise DataMissing(state.oid, is_overdue=is_overdue, problem=problem)

    @contextmanager
    def noting_reads(self) -> Iterator[dict[str, dict[str, Any]]]:
        """Collect the fields that handlers read meanwhile, with their plain values, by kind of state."""
        reads: dict[str, dict[str, Any]] = {}
        kinds: dict[Any, Kind] = {state.read_only_class: state.kind for state in self._copies}

        def read_attribute(copy: Object, name: str) -> object:
            kind = kinds[type(copy)]
            if name in kind.fields:
                reads.setdefault(kind.name, {})[name] = copy.__dict__[name]
            return object.__getattribute__(copy, name)

        # A proxy would miss what a state's own methods read, and a permanent hook would slow all handlers.
        for cls in kinds:
            cls.__getattribute__ = read_attribute
        try:
            yield reads
        finally:
            for cls in kinds:
                del cls.__getattribute__

    def shared(self, state: StateKind) -> dict[str, Any] | None:
        """Return the shared fields, or None if there is no copy."""
        return shared_fields(self._copies[state], state.kind) if state in self._copies else None

    def _publish(self, state: StateKind) -> None:
        if not state.world and (fields := self.shared(state)) is not None:
            self._set_published(state.name, fields)

    def _set_published(self, name: str, fields: dict[str, Any]) -> None:
        """Note what clients are to have. The caller must flush the change, or store the record."""
        former = self._stored.published.get(name)
        packed = _pack(fields)
        if packed == (former or _pack({})):
            return
        self._stored.published[name] = packed
        if former is None:
            self.events.send_full(name, packed)
            self._objects.put(self._oid, self._stored)
        else:
            self.events.add_change(name, former, packed)
            if name not in self._stored.merging:
                self._stored.merging.append(name)

    def _flush(self, *, at_once: bool = False) -> None:
        """Send clients the changes that are due."""
        for name in list(self._stored.merging):
            if at_once or self.events.due_at(name) - self._dispatcher.world_offset <= self._turn.now:
                self.events.flush(name, self._turn.world_time)
                self._stored.merging.remove(name)
                self._objects.put(self._oid, self._stored)

    def _estimate_clients(self) -> float:
        first, last = self._router.groups.partitions(self._group)
        return self._sessions.connected * PARTITIONS / (last - first + 1)

    # --- in the object's group ---

    def _on_image(self, image: Image, caller: Caller) -> None:
        self._on_change(image.oid, caller.session)

    def _on_change(self, oid: int, author: int = 0) -> None:
        """Replicate a changed state, or create a missing one. `author` is the changing session, or 0."""
        if oid not in self._declared:
            return
        wanted = _wanted(self._declared[oid], *ALL_PARTITIONS)
        if oid in self._store:
            self._on_wanted(wanted, author)
        else:
            # Later, so that `on_start` has a time limit and a crash guard of its own.
            self._router.send_later(oid, wanted)

    def _on_wanted(self, wanted: StateWanted, author: int = 0) -> None:
        """Send a state's replica to the groups that want it, after creating its object if necessary."""
        state = self._declared.get(wanted.oid)
        image = self._store.image(wanted.oid)
        schema = 0
        data = b""
        if image is not None and image.data:
            schema = image.schema
            data = image.data
        elif state is not None:
            is_created = self._start(state)
            if is_created:
                return  # `_on_change` has sent it
        if state is not None and data:
            key = _key(state)
        elif wanted.awaited:
            # Handlers that wait get an answer even if `on_start` fails, or only a canary has the plugin.
            key = wanted.awaited
        else:
            return
        former = self._stored.replicas.get(key)
        next_version = former.version + 1 if former else 0
        # The time keeps it above the versions that a recovery of this group has undone.
        version = max(next_version, int(self._turn.world_time * 1000))
        replica = StateReplica(key=key, oid=wanted.oid, version=version, schema=schema, data=data)
        self._distribute(ReplicateState(replica, wanted.first, wanted.last, author))

    def _start(self, state: StateKind) -> bool:
        """Create the object, and return whether that has succeeded."""
        if self._router.quarantined is not None:
            return False
        self._outcomes.timers.take(state.oid)  # those of a deleted predecessor
        self._copies.setdefault(state, _new_copy(state, None))  # `on_start` must not wait for itself
        outcome = self._outcomes.executor.execute_now(
            Invocation(policies.SETUP, state.on_start, state.oid, SYSTEM_CALLER, {}, named=state.name)
        )
        self._outcomes.apply(outcome, SYSTEM_CALLER)
        if outcome.error is not None:
            self._postpone(StateWanted(state.oid, *ALL_PARTITIONS))
        return state.oid in self._store

    def _postpone(self, wanted: StateWanted) -> None:
        if not self._postponed:
            self._retry_at = self._turn.world_time + RETRY_S
        self._postponed[wanted] = None

    def next_due(self) -> float:
        """Return when `run` is next needed, or infinity."""
        due = self._retry_at if self._postponed else inf
        for name in self._stored.merging:
            due = min(due, self.events.due_at(name))
        return due - self._dispatcher.world_offset

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Send merged changes, and repeat what was postponed."""
        if self._stored.merging:
            self._flush()
        if self._postponed and self._retry_at - self._dispatcher.world_offset <= self._turn.now:
            postponed, self._postponed = self._postponed, {}
            for wanted in postponed:
                self._router.send_later(wanted.oid, wanted)

    # --- in every group ---

    def _distribute(self, message: ReplicateState) -> None:
        """Keep a replica, and pass it on to the other groups in its range of partitions."""
        replica = message.replica
        groups = self._router.groups
        own = self._declared.get(replica.oid) if self._router.is_local(replica.oid) else None
        self._keep(replica, message.author)
        for group in groups:
            low, high = groups.partitions(group)
            first, last = max(low, message.first), min(high, message.last)
            if group == self._group or first > last:
                continue
            if own is not None and self._outbox.is_stalled(group):
                self._postpone(_wanted(own, first, last))  # or its outbox would keep growing
            else:
                self._router.send(object_id(first, 0), replace(message, first=first, last=last))

    def _keep(self, replica: StateReplica, author: int) -> None:
        former = self._stored.replicas.get(replica.key)
        state = self._declared.get(replica.oid)
        # After a split, a direct message can overtake an earlier one that the former group passes on.
        if former is not None and former.version >= replica.version:
            return
        if state is not None:
            try:
                self._copies[state] = _new_copy(state, replica)
            except PluginLoadError:
                if former is not None:
                    return  # newer plugins have written it; this group asks again when it has them too
            self._publish(state)
            self._flush()
            if state.name in self._stored.merging and self._sessions.get(author) is not None:
                self.events.send_ahead(state.name, author)
            self.changed.emit(state)
            self._outcomes.executor.postponed.wake(state.oid)
        self._stored.replicas[replica.key] = replica
        self._objects.put(self._oid, self._stored)


def _key(state: StateKind) -> str:
    return state.world or GAME_PREFIX + state.name


def _wanted(state: StateKind, first: int, last: int) -> StateWanted:
    return StateWanted(state.oid, first, last, "" if state.world else _key(state))


def _new_copy(state: StateKind, replica: StateReplica | None) -> Object:
    if replica is not None and replica.oid == state.oid and replica.data:
        copy = state.kind.load(Image(state.oid, state.kind.name, replica.schema, replica.data))
    else:
        copy = state.kind.make(state.oid, state.name, {})
    copy.__class__ = state.read_only_class
    return copy


def shared_fields(live: Object, kind: Kind) -> dict[str, Any]:
    """Return the shared fields of an object, in their plain form."""
    return {field.name: live.__dict__[field.name] for field in kind.shared}
