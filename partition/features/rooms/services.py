"""Builds the objects that operate a group's rooms."""

from __future__ import annotations

from collections.abc import Callable

from partition.features.core import Core
from partition.features.inputs.runs import InputRuns
from partition.features.rooms.downtime import Downtime
from partition.features.rooms.effects import RoomEffects
from partition.features.rooms.endings import Endings
from partition.features.rooms.joins import Joins
from partition.features.rooms.members import Members
from partition.features.rooms.resumes import Resumes
from partition.features.rooms.room_requests import RoomRequests
from partition.features.rooms.search import RoomSearch
from partition.features.rooms.watches import Watches
from partition.features.sync.state_sync import StateSync


class RoomServices:
    """Handles the joins, calls, resumes and departures of members, and the search for rooms.

    A plain room is deleted after `idle_s` without members. `secret` generates random tokens.
    """

    def __init__(
        self, core: Core, inputs: InputRuns, sync: StateSync, idle_s: float, secret: Callable[[], str]
    ) -> None:
        rooms = core.rooms
        outcomes = core.outcomes
        router = core.router
        turn = core.turn
        shared = sync.shared
        self.endings = Endings(core, sync.room_states)
        self.members = Members(
            rooms=rooms,
            outcomes=outcomes,
            router=router,
            endings=self.endings,
            inputs=inputs,
            turn=turn,
            pauses=core.pauses,
            drains=core.drains,
            stops=core.stops,
            idle_s=idle_s,
            secret=secret,
        )
        core.timer_runs.was_set.connect(self.members.cancel_late_timer)
        self.effects = RoomEffects(core, self.members)
        self.search = RoomSearch(core.objects, core.dispatcher, router)
        self.requests = RoomRequests(sync.room_states, inputs, outcomes, router, turn)
        self.watches = Watches(core, self.members, shared)
        self.joins = Joins(
            rooms=rooms,
            members=self.members,
            outcomes=outcomes,
            router=router,
            shared=shared,
            rejections=core.rejections,
            watches=self.watches,
            drains=core.drains,
        )
        self.resumes = Resumes(core, self.members, shared, self.watches, self.endings)
        self.downtime = Downtime(core)
