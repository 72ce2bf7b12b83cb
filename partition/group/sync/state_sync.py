"""Builds the objects that synchronize a group's state to its clients."""

from __future__ import annotations

from partition.group.core import Core
from partition.group.sessions.initial_state_rates import InitialStateRates
from partition.group.sessions.user_states import UserStates
from partition.group.sync.following import FollowedFields
from partition.group.sync.publishing import Publishing, TickUpdates
from partition.group.sync.room_states import RoomStates
from partition.group.sync.room_values import RoomValues
from partition.group.sync.shared_state import SharedState
from partition.group.sync.views import Views


class StateSync:
    """Tracks what clients have seen of rooms and users, and sends them initial states and updates."""

    def __init__(self, core: Core) -> None:
        rooms, outcomes, router, turn = core.rooms, core.outcomes, core.router, core.turn
        self.room_values = RoomValues(rooms, outcomes, router, turn)
        self.views = Views(core.sessions, rooms, outcomes, router)
        self.followed_fields = FollowedFields(rooms, core.dispatcher, turn)
        self.room_states = RoomStates(rooms, core.dispatcher, turn)
        self.user_states = UserStates(core.sessions, core.dispatcher, turn)
        self.initial_state_rates = InitialStateRates(router, turn)
        self.shared = SharedState(
            outcomes, self.room_states, self.user_states, self.initial_state_rates, turn
        )
        self.tick_updates = TickUpdates(self.room_states, turn)
        self.publishing = Publishing(
            self.room_values, self.room_states, self.tick_updates, self.shared, core.dispatcher, turn
        )
