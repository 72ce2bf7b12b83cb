"""State sync: the client's copy of the shared state of a room, the user or the game."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, TypeVar, cast

from connserver.client.events import SharedChange
from connserver.client.reading import seconds
from connserver.client.smoothing import Smoother
from connserver.client.snapshots import LazyCopy, snapshot
from connserver.client.timeline import Timeline, Timing
from connserver.protocol import shared_changes
from connserver.protocol.model import Message, Value
from connserver.protocol.objects import copied

S = TypeVar("S", default=dict[str, Any])
Tell = Callable[[SharedChange], object]
Entry = tuple[str, str | None]
"""A field and, if its value is a map, a key in it."""


def local_time() -> float:
    """The monotonic clock that timelines use, in seconds."""
    return time.monotonic()


class Shares(Generic[S]):
    """The client's synchronized copy of shared state: the base class of `Room` and `Client`."""

    def __init__(self) -> None:
        self._shared: Message = {}
        self._listeners: dict[str, list[Tell]] = {}
        self._smoothers: dict[str, Smoother] = {}
        self._timeline = Timeline()

    @property
    def shared(self) -> S:
        """The shared state, by field name. It stays up to date; do not modify it."""
        return cast(S, self._shared)

    def on(self, field: str, tell: Callable[[SharedChange], object]) -> Callable[[], None]:
        """Subscribe to changes of a shared field, and return a function that unsubscribes.

        `tell` is called at once for the current contents, and then on every change. For a dict field, it is
        called once per changed entry.
        """
        shared = cast(Message, self.shared)
        listeners = self._listeners.setdefault(field, [])
        listeners.append(tell)
        if field in shared:
            for entry in _entries({field: shared[field]}):
                tell(SharedChange(*entry, self._copy_of(*entry), None))

        def stop() -> None:
            if tell in listeners:
                listeners.remove(tell)

        return stop

    def smooth(
        self,
        field: str,
        angles: Mapping[str, float] | None = None,
        *,
        fields: Iterable[str] | None = None,
        snap: float | None = None,
    ) -> dict[str, Any]:
        """Return the entries of a shared field, interpolated for rendering at the current time.

        Tracking starts with the first call for a field. [Interpolation](../realtime.md#interpolation)
        explains the options.
        """
        entries = cast(Message, self.shared).get(field)
        now = local_time()
        render_time = self._timeline.read(now)
        is_new = field not in self._smoothers
        if is_new:
            self._smoothers[field] = Smoother(field)
        smoother = self._smoothers[field]
        smoother.mixer.configure(angles, fields)
        if snap is not None:
            smoother.pace.snap = snap
        if is_new and isinstance(entries, dict):
            smoother.begin(Timing(render_time, now=now))
            for key, value in entries.items():
                smoother.change(key, copied(value))
        return smoother.draw(render_time, now)

    def _change(self, change: Message, *, is_volatile: bool = False) -> None:
        """Apply a `room.shared` or `session.shared` message, and notify listeners of what changed."""
        is_full = change.get("all") is True
        timestamp = seconds(change)
        paths = change.get("gone")
        replaces_fields = isinstance(paths, list) and any(
            isinstance(path, list) and len(path) == 1 for path in paths
        )
        timing = self._timeline.receive(
            timestamp,
            local_time(),
            is_full=is_full,
            is_volatile=is_volatile,
            replaces_fields=replaces_fields,
        )
        if is_full:  # remove entry by entry, so that top-level maps keep their identity
            gone: list[Value] = [
                [name for name in entry if name is not None] for entry in _entries(self._shared)
            ]
            change = {**change, "gone": gone}
        observed = {field for field, listeners in self._listeners.items() if listeners}.union(self._smoothers)
        entries = dict.fromkeys(self._affected_entries(change) if observed else ())
        before = {entry: self._copy_of(*entry) for entry in entries if entry[0] in observed}
        shared_changes.apply(self._shared, change)
        # A whole state removes the fields that it lacks, unless it is empty because the plugin is detached.
        if is_full and isinstance(fields := change.get("set"), dict) and fields:
            for name in self._shared.keys() - fields.keys():
                del self._shared[name]
        changed = [(*entry, old) for entry, old in before.items() if self._value_at(*entry) != old]
        for smoother in self._smoothers.values():
            smoother.begin(timing)
        for field, key, _ in changed:
            if key is not None and field in self._smoothers:
                self._smoothers[field].change(key, copied(self._value_at(field, key)))
        for field, key, old in changed:
            if self._listeners.get(field):
                self._notify(SharedChange(field, key, self._copy_of(field, key), old, timestamp))

    def _notify(self, change: SharedChange) -> None:
        """Call a field's listeners. Their exceptions go to the event loop's exception handler."""
        for listener in list(self._listeners[change.field]):
            try:
                listener(change)
            except Exception as error:
                reason = f"a change listener for {change.field!r} failed"
                asyncio.get_running_loop().call_exception_handler({"message": reason, "exception": error})

    def _affected_entries(self, change: Message) -> list[Entry]:
        """The entries that a change may affect."""
        updated = change.get("set")
        gone = change.get("gone")
        splices = change.get("splice")
        entries = _entries(updated) if isinstance(updated, dict) else []
        paths = list(gone) if isinstance(gone, list) else []
        if isinstance(splices, list):
            paths += [splice[0] for splice in splices if isinstance(splice, list) and splice]
        for path in paths:
            match path:
                case [field, key, *_]:
                    entries.append((str(field), str(key)))
                case [str(field)] if field in self._shared:
                    entries += _entries({field: self._shared[field]})
        return entries

    def _copy_of(self, field: str, key: str | None) -> Value:
        return snapshot(self._value_at(field, key), LazyCopy)

    def _value_at(self, field: str, key: str | None) -> Value:
        value = self._shared.get(field)
        if key is None:
            return value
        return value.get(key) if isinstance(value, dict) else None


class SharedState(Shares[S]):
    """The client's copy of a game state's shared fields, from `Client.game_state`.

    Example:

        live = me.game_state("live")
        print(live.shared)
        live.on("news", lambda change: print(change.value))
    """


def _entries(state: Message) -> list[Entry]:
    """The entries of every map in a state, plus the fields that are not maps."""
    return [
        (field, key)
        for field, value in state.items()
        for key in (value if isinstance(value, dict) else [None])
    ]
