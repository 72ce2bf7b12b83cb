"""Syncs the shared fields of a user's object to its clients, and those of the game's states to all."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from operator import attrgetter

from connserver.cluster.messages import OutputKind
from connserver.errors import PluginLoadError
from connserver.protocol.model import Message, pack
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.state_events import StateEvent
from partition.features.states import States
from partition.features.sync.room_states import shared_form
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Binding
from partition.objects.schema.kinds import Kind
from partition.objects.shared_change import SharedChange, shared_state


class UserStates:
    """Sends the shared fields of a group's users."""

    def __init__(
        self, sessions: SessionRegistry, states: States, dispatcher: Dispatcher, turn: TurnBuilder
    ) -> None:
        self._states = states
        self._sessions = sessions
        self._dispatcher = dispatcher
        self._turn = turn
        self._newcomer: Binding | None = None
        """The connection that is logging in or resuming, and has not been sent the full state yet."""

    def differ_from(self, former: PluginTable) -> bool:
        """Whether the current plugins share other fields of users than `former`."""
        old, new = former.kind_of_user(), self._dispatcher.plugins.kind_of_user()
        return bool(old.shared or new.shared) and shared_form(old) != shared_form(new)

    def publish(self, kind: Kind, change: SharedChange) -> None:
        """Send a change to the user's clients."""
        sessions = [
            session for session in self._sessions.of_user(change.image.oid) if session.binding is not None
        ]
        difference = change.difference(kind) if sessions else {}
        if difference:
            self._send(sessions, {"msg": "session.shared", **difference})

    def broadcast(self, events: Iterable[StateEvent]) -> None:
        """Send the events of game states to the connected clients that need them."""
        for (oids, skipped), alike in groupby(events, attrgetter("sessions", "skipped")):
            sessions = self._sessions.all() if oids is None else filter(None, map(self._sessions.get, oids))
            if skipped:
                sessions = [session for session in sessions if session.oid not in skipped]
            self._output(sessions, [event.body for event in alike])

    def hold_changes(self, binding: Binding) -> None:
        """Send nothing to a connection until `send_own`, so that no change overtakes the full state."""
        self._newcomer = binding

    def send_own(self, session: Session) -> None:
        """Send the full state to a client that has logged in or resumed."""
        self._newcomer = None
        if full_states := self._states.events.welcome(session.oid):
            self._output([session], full_states)
        if self._dispatcher.plugins.kind_of_user().shared:
            self._send_full_state(session.user, [session])

    def refresh(self, user: int) -> None:
        """Send the full state to all of a user's clients."""
        self._send_full_state(user, self._sessions.of_user(user))

    def _send_full_state(self, user: int, sessions: Iterable[Session]) -> None:
        store = self._dispatcher.store
        try:
            store.live(user)  # loading the object determines `Kind.differs`
        except PluginLoadError:
            pass  # each callback on the object fails with an incident that has the reason
        state = shared_state(self._dispatcher.plugins.kind_of_user(), store.image(user))
        self._send(sessions, {"msg": "session.shared", "set": state, "all": True})

    def _output(self, sessions: Iterable[Session], events: Iterable[bytes]) -> None:
        """Send each gateway one copy of each event."""
        by_gateway: dict[int, list[int]] = {}
        for session in sessions:
            if session.binding is not None and session.binding != self._newcomer:
                by_gateway.setdefault(session.binding[0], []).append(session.binding[1])
        for event in events:
            for gateway, connections in by_gateway.items():
                self._turn.output(gateway, connections, OutputKind.EVENT, event)

    def _send(self, sessions: Iterable[Session], message: Message) -> None:
        body = pack(message)
        for session in sessions:
            if session.binding is not None and session.binding != self._newcomer:
                gateway, connection = session.binding
                self._turn.output(gateway, [connection], OutputKind.EVENT, body)
