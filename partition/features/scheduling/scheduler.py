"""Builds a group's timed work, and fixes the order in which it runs."""

from __future__ import annotations

from partition.features.background.jobs import Jobs
from partition.features.core import Core
from partition.features.http.answers import HttpAnswers
from partition.features.inputs.runs import InputRuns
from partition.features.ledger.replay import Replayer
from partition.features.rooms.services import RoomServices
from partition.features.scheduling.gate_polls import GatePolls
from partition.features.scheduling.housekeeping import DelayedWrites, Expiry
from partition.features.scheduling.periodic_tasks import PeriodicTasks
from partition.features.scheduling.rewrites import Rewrites
from partition.features.scheduling.sweeps import Sweeps
from partition.features.search.searches import Searches
from partition.features.sessions.auth.waiting_logins import WaitingLogins
from partition.features.sessions.held_calls import HeldCalls
from partition.features.sessions.services import SessionServices
from partition.features.sync.state_sync import StateSync
from partition.features.worlds.services import WorldServices


class Scheduler:
    """Owns the time-driven objects of a group. `ticks` runs them, and those of the other subsystems."""

    def __init__(
        self,
        core: Core,
        *,
        sync: StateSync,
        rooms: RoomServices,
        sessions: SessionServices,
        worlds: WorldServices,
        waiting_logins: WaitingLogins,
        inputs: InputRuns,
        held_calls: HeldCalls,
        http_answers: HttpAnswers,
        jobs: Jobs,
        searches: Searches,
        replayer: Replayer,
    ) -> None:
        outcomes = core.outcomes
        router = core.router
        turn = core.turn
        self.sweeps = Sweeps(
            core.number, core.objects, core.calls, outcomes, router, turn, core.host.unarchived_bytes
        )
        self.periodic_tasks = PeriodicTasks(
            rooms=core.rooms,
            is_over=rooms.members.is_over,
            is_paused=core.pauses.is_paused,
            inputs=inputs,
            updates=sync.tick_updates,
            outcomes=outcomes,
            router=router,
            turn=turn,
        )
        self.delayed_writes = DelayedWrites(core.sessions, core.rooms, core.transients)
        self.rewrites = Rewrites(core)
        expiry = Expiry(rooms.members, sessions.terminator, router, turn)
        self.gate_polls = GatePolls(core, sessions.gate, rooms)
        self.ticks = core.ticks
        self.ticks.schedule(
            [
                rooms.downtime,  # first, because it postpones timers and deadlines after an outage
                self.gate_polls,
                replayer,
                core.executor,
                core.timer_runs,
                inputs.deferred,
                self.periodic_tasks,
                sync.tick_updates,
                worlds.ticks,
                core.states,
                rooms.members,
                rooms.watches,
                sessions.gate,
                sessions.presence,
                held_calls,
                self.sweeps,
                jobs,
                searches,
                sessions.erasures,
                sync.publishing,
                sessions.token_roles,
                sessions.profiles,
                sessions.player_limit,
                waiting_logins,
                core.scans,
                self.rewrites,
                expiry,
                http_answers,
                core.ledger,
                self.delayed_writes,
                core.stops,
            ],
            slow=(
                rooms.downtime,
                rooms.watches,
                self.gate_polls,
                sessions.gate,
                sessions.profiles,
                sessions.player_limit,
                expiry,
                http_answers,
                core.ledger,
                core.states,
                core.scans,
                self.rewrites,
                core.stops,
            ),
        )
        self._may_be_slow = self.periodic_tasks, inputs.deferred, worlds.ticks

    def slow(self) -> list[dict[str, str]]:
        """The handlers that overload keeps from running as often as they should."""
        return [row for part in self._may_be_slow for row in part.slow()]
