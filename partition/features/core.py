"""The state and the basic services of a partition group, on which all its subsystems build."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Final

from connserver.protocol.ids import Groups
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher, GroupOutcomes
from partition.features.host import Host
from partition.features.ledger.blanking import Blanking
from partition.features.ledger.closures import Hold
from partition.features.ledger.entries import EXPIRING
from partition.features.ledger.ledger import Ledger
from partition.features.ledger.recording import Recording
from partition.features.ledger.reviewing import Reviewing
from partition.features.ledger.steps import StepNotes
from partition.features.rooms.drains import Drains
from partition.features.rooms.pauses import Pauses
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.rooms.stored_form import StoredRoom
from partition.features.sessions.newcomers import Newcomers
from partition.features.sessions.rejections import Rejections
from partition.features.sessions.replies import ReplySender
from partition.features.sessions.session import StoredSession
from partition.features.sessions.session_registry import SessionRegistry
from partition.features.sessions.user_hooks import UserHooks
from partition.features.states import States
from partition.features.worlds.avatar_deletions import AvatarDeletions
from partition.features.worlds.records import StoredInstance
from partition.kernel.call_routing import CallRouter
from partition.kernel.calls import Calls
from partition.kernel.executor import Executor
from partition.kernel.handlers.causes import Causes
from partition.kernel.name_retirement import retire_name
from partition.kernel.outbox import Outbox
from partition.kernel.payment_stamps import PaymentStamps
from partition.kernel.rounds import Rounds
from partition.kernel.scans import Scans
from partition.kernel.stops import Stops
from partition.kernel.system_objects import SystemObjects
from partition.kernel.ticks import Ticks
from partition.kernel.timer_runs import TimerRuns
from partition.kernel.timers import Timers
from partition.kernel.transients import Transients
from partition.kernel.turn import TurnBuilder
from partition.objects.schema.kinds import TIMER
from partition.objects.store import Store

EXPIRING_KINDS: Final = (TIMER, StoredSession.KIND, StoredRoom.KIND, StoredInstance.KIND, EXPIRING)


class Core:
    """Holds the object store, the registries of sessions, rooms and timers, and the current turn.

    `history` generates the IDs of actions. If it is None, the causes of changes are not recorded.
    """

    def __init__(
        self,
        number: int,
        groups: Groups,
        store: Store,
        dispatcher: Dispatcher,
        host: Host,
        *,
        resume_window_s: float,
        session_max_age_s: float,
        history: Random | None,
    ) -> None:
        self.number = number
        self.first_partition = groups.firsts[number]
        self.store = store
        self.dispatcher = dispatcher
        self.host = host
        turn = self.turn = TurnBuilder(end_if_large=host.end_large_turn)
        if history is not None:
            turn.causes = dispatcher.causes = Causes(store, history, lambda: turn.now)
        objects = self.objects = SystemObjects(store, turn, host.on_progress)

        self.ticks = Ticks(host.crash_guard, host.stopwatch)
        self.scans = Scans(store, turn)
        self.stops = Stops(
            objects,
            self.first_partition,
            lambda: any(map(store.count, EXPIRING_KINDS + dispatcher.plugins.kinds.expiring)),
        )
        self.sessions = SessionRegistry(objects, self.stops, resume_window_s, session_max_age_s)
        self.rooms = RoomRegistry(objects, self.scans, self.stops)
        self.rounds = Rounds(objects, self.first_partition)

        self.outbox = Outbox(objects, self.first_partition, host.unserved_s)
        self.router = CallRouter(number, groups, self.outbox, turn)
        self.rejections = Rejections(dispatcher.plugins, turn)
        self.reply_sender = ReplySender(self.sessions, self.router, turn, self.rejections)
        executor = self.executor = Executor(dispatcher, objects, self.router, self.first_partition)
        self.loans = executor.loans
        self.pauses = Pauses(self.rooms, dispatcher, self.stops)
        self.timers = Timers(objects, executor.retries, dispatcher, self.scans, self.pauses.is_object_paused)
        self.rooms.viewers_changed.connect(lambda room: self.timers.unpause(room.object))
        self.drains = Drains(objects, self.first_partition)
        self.transients = Transients(objects, dispatcher, executor.loans, self.scans)
        self.outcomes = GroupOutcomes(executor, self.reply_sender, self.transients, self.timers, turn)
        self.newcomers = Newcomers(objects, self.outcomes, self.sessions)
        self.ledger = Ledger(objects, executor, self.router, self.stops)
        self.recording = Recording(self.ledger, self.outcomes, self.router)
        self._reviewing = Reviewing(self.ledger, executor)
        self._step_notes = StepNotes(self.ledger, self.outcomes, self.router)
        self.blanking = Blanking(self.ledger, self.outcomes)
        self.payment_stamps = PaymentStamps(objects, self.outcomes)
        self.outcomes.image_deleted.connect(partial(retire_name, objects, dispatcher))
        self.calls = Calls(objects, self.router, self.outcomes)
        self.timer_runs = TimerRuns(self.timers, self.calls, self.outcomes, self.router, turn)
        self.states = States(
            number,
            objects=objects,
            outbox=self.outbox,
            outcomes=self.outcomes,
            router=self.router,
            sessions=self.sessions,
        )
        self.hold = Hold(self)
        self.avatar_deletions = AvatarDeletions(objects, self.outcomes, self.calls, self.router)
        self.user_hooks = UserHooks(self.outcomes, self.calls, self.router)

    @property
    def plugins(self) -> PluginTable:
        """The plugins that the next call will use."""
        return self.dispatcher.plugins
