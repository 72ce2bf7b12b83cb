"""What a cluster shares with a client: the state of a room, or of the user's own object."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Generic, cast

from connserver import shared_changes
from connserver.client.events import SharedChange
from connserver.client.reading import seconds
from connserver.client.smoothing import Smoother
from connserver.model import Message, Value

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    S = TypeVar("S", default=dict[str, Any])
else:
    from typing import TypeVar

    S = TypeVar("S")

Tell = Callable[[SharedChange], object]
Entry = tuple[str, str | None]
"""A field and, if its value is a map, a key in it."""


class Shares(Generic[S]):
    """The client's synchronized copy of shared state: the base class of `Room` and `Client`."""

    def __init__(self) -> None:
        self._shared: Message = {}
        self._listeners: dict[str, list[Tell]] = {}
        self._smoothers: dict[str, Smoother] = {}

    @property
    def shared(self) -> S:
        """The shared state, by field name. It is kept up to date automatically; do not modify it."""
        return cast(S, self._shared)

    def on(self, field: str, tell: Callable[[SharedChange], object]) -> Callable[[], None]:
        """Subscribe to changes of a shared field, and return a function that unsubscribes.

        The listener `tell` is called immediately for the current contents, and then on every change. For a
        dict field, it is called once per changed entry.
        """
        shared = cast(Message, self.shared)
        listeners = self._listeners.setdefault(field, [])
        listeners.append(tell)
        for entry in _entries({field: shared[field]}) if field in shared else ():
            tell(SharedChange(*entry, _copy(self._at(*entry)), None))

        def stop() -> None:
            if tell in listeners:
                listeners.remove(tell)

        return stop

    def smooth(self, field: str, angles: Mapping[str, float] | None = None) -> dict[str, Any]:
        """Return the entries of a shared field, interpolated for rendering at the current time.

        Numbers are interpolated linearly between server snapshots, slightly behind the server. Tracking
        starts with the first call for a field.

        `angles` maps the names of angular values to the size of a full turn, as in `{"heading": 360}`. Angles
        are interpolated along the shorter arc and normalised to the range from 0 to a full turn.
        """
        smoother = self._smoothers.get(field)
        if smoother is None:
            smoother = self._smoothers[field] = Smoother(field)
            self.on(field, lambda change: smoother.changed(change, time.monotonic()))
        smoother.angles.update(angles or {})
        return smoother.at(time.monotonic())

    def _change(self, change: Message) -> None:
        """Apply a `room.shared` or `session.shared`, and tell the program what is different."""
        if change.get("all") is True:  # maps directly in the state stay the same objects
            gone: list[Value] = [
                [one for one in entry if one is not None] for entry in _entries(self._shared)
            ]
            change = {**change, "gone": gone}
        entries = self._touched(change) if any(self._listeners.values()) else []
        before = {entry: _copy(self._at(*entry)) for entry in entries if self._listeners.get(entry[0])}
        shared_changes.apply(self._shared, change)
        for entry, old in before.items():
            value = _copy(self._at(*entry))
            if value != old:
                self._tell(SharedChange(*entry, value, old, seconds(change)))

    def _tell(self, change: SharedChange) -> None:
        """Tell the program. An exception in its functions is reported by the event loop."""
        for tell in list(self._listeners[change.field]):
            try:
                tell(change)
            except Exception as error:
                reason = f"a function for changes of {change.field!r} failed"
                asyncio.get_running_loop().call_exception_handler({"message": reason, "exception": error})

    def _touched(self, change: Message) -> list[Entry]:
        """The entries that a change can concern."""
        fresh, gone, splices = change.get("set"), change.get("gone"), change.get("splice")
        entries = _entries(fresh) if isinstance(fresh, dict) else []
        paths = list(gone) if isinstance(gone, list) else []
        paths += (
            [one[0] for one in splices if isinstance(one, list) and one] if isinstance(splices, list) else []
        )
        for path in paths:
            match path:
                case [field, key, *_]:
                    entries.append((str(field), str(key)))
                case [str(field)] if field in self._shared:
                    entries += _entries({field: self._shared[field]})
        return entries

    def _at(self, field: str, key: str | None) -> Value:
        value = self._shared.get(field)
        if key is None:
            return value
        return value.get(key) if isinstance(value, dict) else None


def _entries(state: Message) -> list[Entry]:
    """The entries of all maps in a state, and the fields that are no maps."""
    return [
        (field, key)
        for field, value in state.items()
        for key in (value if isinstance(value, dict) else [None])
    ]


def _copy(value: Value) -> Value:
    if isinstance(value, dict):
        return {name: _copy(item) for name, item in value.items()}
    return [_copy(item) for item in value] if isinstance(value, list) else value
