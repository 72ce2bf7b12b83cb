"""Builds the objects that synchronize a group's state to its clients."""

from __future__ import annotations

from partition.features.core import Core
from partition.features.sessions.initial_state_rates import InitialStateRates
from partition.features.sessions.user_states import UserStates
from partition.features.sync.datagrams import Datagrams
from partition.features.sync.following import FollowedFields
from partition.features.sync.outdated_states import OutdatedStates
from partition.features.sync.publishing import Publishing, TickUpdates
from partition.features.sync.room_states import RoomStates
from partition.features.sync.room_values import RoomValues
from partition.features.sync.shared_state import SharedState
from partition.features.sync.views import Views


class StateSync:
    """Tracks what clients have seen of rooms and users, and sends them initial states and updates."""

    def __init__(self, core: Core) -> None:
        rooms = core.rooms
        outcomes = core.outcomes
        router = core.router
        turn = core.turn
        self.room_values = RoomValues(rooms, outcomes, router, turn)
        self.datagrams = Datagrams(rooms, outcomes, turn)
        self.views = Views(core.sessions, rooms, outcomes, router)
        self.followed_fields = FollowedFields(rooms, core.dispatcher, turn)
        self.room_states = RoomStates(rooms, core.dispatcher, turn)
        self.user_states = UserStates(core.sessions, core.states, core.dispatcher, turn)
        self.initial_state_rates = InitialStateRates(router, turn, core.host.uncommitted_bytes)
        self.outdated = OutdatedStates(core)
        self.shared = SharedState(
            outcomes, self.room_states, self.user_states, self.initial_state_rates, self.outdated, turn
        )
        core.states.events.sending.connect(self.shared.broadcast)
        self.tick_updates = TickUpdates(self.room_states, turn)
        self.publishing = Publishing(
            self.room_values,
            self.room_states,
            self.tick_updates,
            self.shared,
            core.dispatcher,
            turn,
            core.host.stopwatch,
        )
