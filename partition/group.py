"""One partition group as a state machine: requests, outbox messages and ticks go in; turns come out.

`Group` builds the subsystems and routes each event to the one that handles it. It has no sockets, files or
clocks; times are passed in as Unix seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from contextlib import AbstractContextManager, contextmanager
from math import inf
from random import Random

from connserver.cluster.admin_api.objects import BeginUndo
from connserver.cluster.messages import Image, OutputKind, RequestKind
from connserver.cluster.messages.streams import read_login
from connserver.errors import ClientError, NotFound
from connserver.limits import Limits
from connserver.plugin.results import Result
from connserver.protocol.ids import Groups, format_oid, named_id, object_id
from connserver.protocol.model import unpack
from connserver.runtime.clock import ClusterClock
from partition.declared.plugin_table import PluginTable
from partition.features.administration.plugin_secrets import PluginSecrets
from partition.features.administration.split import Splitter
from partition.features.background.background_work import BackgroundWork
from partition.features.background.jobs import Jobs
from partition.features.core import Core
from partition.features.dispatcher import Dispatcher
from partition.features.host import NO_HOST, Host
from partition.features.http.answers import HttpAnswers
from partition.features.http.requests import HttpRequests
from partition.features.inputs.replies import InputReplies
from partition.features.inputs.requests import InputRequests
from partition.features.inputs.runs import InputRuns
from partition.features.ledger.applying import Applying
from partition.features.ledger.replay import Replayer
from partition.features.rooms.services import RoomServices
from partition.features.scheduling.scheduler import Scheduler
from partition.features.search.searches import Searches
from partition.features.sessions.auth.logins import GameFull, LoginMustWait
from partition.features.sessions.auth.waiting_logins import WaitingLogins
from partition.features.sessions.builtins import BuiltinServices
from partition.features.sessions.client_calls import ClientCalls
from partition.features.sessions.eras import NO_ERA
from partition.features.sessions.held_calls import HeldCalls
from partition.features.sessions.missed_outputs import ALL_OUTPUTS
from partition.features.sessions.people import People
from partition.features.sessions.services import SessionServices
from partition.features.sessions.session import StoredSession
from partition.features.sync.state_sync import StateSync
from partition.features.transactions.borrowers import Borrowers
from partition.features.transactions.recall import Recall
from partition.features.undo.undos import Undos
from partition.features.worlds.services import WorldServices
from partition.kernel.executor import RequestMustWait
from partition.kernel.handlers.effects import Background, Outcome
from partition.kernel.turn import TURN_BYTES, Turn
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import Wake
from partition.objects.store import Store

# Looked up once, for the hot path.
_CALL, _REPLY = int(RequestKind.CALL), OutputKind.REPLY

DEFAULT_LIMITS = Limits()

IDLE_ROOM_S = 600.0
"""Default time after which a plain room without members and its history are deleted."""


class Group:
    """Everything that a primary worker executes. Each subsystem is an attribute, documented in its own
    module.

    `history` generates the ids of actions. If it is None, the causes of changes are not recorded.
    `clock` is the source of the times that events are given. Without it, world time equals Unix time.
    """

    def __init__(
        self,
        *,
        group: int,
        groups: Groups,
        store: Store,
        dispatcher: Dispatcher,
        secret: Callable[[], str],
        resume_window_s: float,
        session_max_age_s: float = inf,
        background: Callable[[Background, Caller], None],
        host: Host = NO_HOST,
        limits: Limits = DEFAULT_LIMITS,
        keepalive_ms: int = 30_000,
        room_idle_s: float = IDLE_ROOM_S,
        open_rooms: bool | None = None,
        login_by_plugin: bool = False,
        dev_provider: str = "",
        history: Random | None = None,
        clock: ClusterClock | None = None,
    ) -> None:
        self.clock = clock
        self.group = group
        self.limits = limits
        self.store = store
        self.dispatcher = dispatcher
        self.send_interval_s = 1 / dispatcher.plugins.max_send_hz
        """The shortest time between two updates of a room."""

        core = self.core = Core(
            group,
            groups,
            store,
            dispatcher,
            host,
            resume_window_s=resume_window_s,
            session_max_age_s=session_max_age_s,
            history=history,
        )
        self._adopt_core()
        self.recall = Recall(core)
        self._http_answers = HttpAnswers(core.objects, store, core.turn)
        self.jobs = Jobs(core, background)
        self.searches = Searches(core, secret)
        self.held = HeldCalls(core.turn, self.request)
        self._build_inputs()
        self.sync = StateSync(core)
        self.room_services = RoomServices(core, self.input_runs, self.sync, room_idle_s, secret)
        self.people = People(core, self.room_services.members.attendance)
        self.session_services = SessionServices(
            core,
            self.sync,
            self.people,
            self._http_answers,
            self.jobs,
            self.worlds.players.left_reason,
            limits,
            login_by_plugin=login_by_plugin,
            dev_provider=dev_provider,
        )
        self._logins = WaitingLogins(
            core, self.session_services.logins, self.held, limits, self.request, background
        )
        self.login_backlog: Sized = self._logins.verified
        """The verified logins that wait for their hooks. No further ones should be started meanwhile."""
        self.http = HttpRequests(core, self.session_services, self.people, self._http_answers)
        self.applying = Applying(core, self.session_services, self.http.replays)
        self.replayer = Replayer(core, self.applying)
        self._build_scheduler()
        self.secrets = PluginSecrets(core.objects, core.first_partition, host.decrypt)
        self.splitter = Splitter(core, self.scheduler.sweeps, self.room_services.downtime)
        self.undos = Undos(core, self.worlds.zones, self.recall)
        builtins = BuiltinServices(
            core=core,
            sessions=self.session_services,
            players=self.worlds.players,
            limits=limits,
            keepalive_ms=keepalive_ms,
            open_rooms=open_rooms,
        )
        self.client_calls = ClientCalls(
            builtins, self.held, self.input_replies, self.sync.initial_state_rates
        )
        self._borrowers = Borrowers(core, self.recall, self.worlds.zones.terrains.replicas, self.people)
        self.background_work = BackgroundWork(core, self.people, background)
        dispatcher.serve(
            self.people, self.worlds.zones, core.states, core.timer_runs.is_new, core.stops.seconds_since
        )
        core.router.handle(Wake, lambda operation: None)

        self._registries = (
            self.session_services.missed_outputs, core.sessions, self.session_services.roles, core.rooms,
            self.room_services.search, core.rounds, core.outbox, core.executor, core.transients,
            self.splitter, self.sync.followed_fields,
        )  # fmt: skip
        """The objects that index stored state. They load first, because the other objects consult them."""

    def _adopt_core(self) -> None:
        """Give the parts of the core short names."""
        core = self.core
        self.first_partition = core.first_partition
        self.turn = core.turn
        self.system_objects = core.objects
        self.sessions = core.sessions
        self.rooms = core.rooms
        self.timers = core.timers
        self.transients = core.transients
        self.rounds = core.rounds
        self.outbox = core.outbox
        self.router = core.router
        self.outcomes = core.outcomes
        self.calls = core.calls
        self.reply_sender = core.reply_sender
        self.rejections = core.rejections
        self.loans = core.loans
        self.executor = core.executor
        self.retries = core.executor.retries
        self.timer_runs = core.timer_runs
        self.user_hooks = core.user_hooks
        self.stops = core.stops
        self.states = core.states
        self._avatar_deletions = core.avatar_deletions

    def _build_inputs(self) -> None:
        """Build the path of real-time inputs, and the worlds that it leads to."""
        core = self.core
        dispatcher = self.dispatcher
        limits = self.limits
        self.input_runs = InputRuns(core.rooms, core.outcomes, core.router, core.turn)
        self.input_replies = InputReplies(dispatcher, core.turn, core.rejections)
        self.worlds = WorldServices(core, self.input_runs, self.input_replies, limits)
        self.inputs = InputRequests(
            rooms=core.rooms,
            runs=self.input_runs,
            replies=self.input_replies,
            held=self.held,
            dispatcher=dispatcher,
            turn=core.turn,
            limits=limits,
            avatar_input=self.worlds.inputs.run,
        )

    def _build_scheduler(self) -> None:
        core = self.core
        self.scheduler = Scheduler(
            core,
            sync=self.sync,
            rooms=self.room_services,
            sessions=self.session_services,
            worlds=self.worlds,
            waiting_logins=self._logins,
            inputs=self.input_runs,
            held_calls=self.held,
            http_answers=self._http_answers,
            jobs=self.jobs,
            searches=self.searches,
            replayer=self.replayer,
        )

    def load(self, on_turn: Callable[[Turn], None] | None = None, era: int = NO_ERA) -> None:
        """Load sessions, rooms, outbox messages and timers from the store. `era` is that of the group's log.

        Loading finishes an interrupted reload, which can write more than fits one log entry. `on_turn` then
        receives the turns that are full, and must commit them before any later turn.
        """
        rooms = self.room_services
        sessions = self.session_services
        dependents = (
            self.timers, rooms.downtime, self.calls, self.scheduler.sweeps, self.sync.room_states,
            rooms.members, sessions.presence, sessions.token_roles, sessions.erasures, self._http_answers,
            self.secrets, self.worlds, self.jobs, self.searches, self._avatar_deletions, self.core.ledger,
            self.replayer, rooms.watches, rooms.endings, sessions.player_limit, self.core.hold,
            sessions.profiles, self.sync.outdated,
        )  # fmt: skip
        with self.turn.ended_by(lambda: None):  # the host cannot commit yet
            sessions.eras.load_id_floor(era)
            self._start_world_time()
            self.stops.load(session.logged_in for _, session in self.system_objects.all(StoredSession))
            self.core.drains.load()
            self.states.load()
            with self._passing_full_turns(on_turn):
                for registry in self._registries:
                    registry.load()
            for part in dependents:
                part.load()
            self.states.refresh()
            self.inputs.refresh()
            self._end_orphans()
            with self._passing_full_turns(on_turn):
                sessions.eras.load(era)

    def _passing_full_turns(self, on_turn: Callable[[Turn], None] | None) -> AbstractContextManager[None]:
        def end_if_large() -> None:
            if on_turn is not None and self.turn_size > TURN_BYTES:
                # Not `end_turn`, which would overwrite the stored time before `downtime` has read it.
                on_turn(self.turn.finish())

        return self.turn.ended_by(end_if_large)

    # --- time and turns ---

    @property
    def now(self) -> float:
        """The current time of the group, in Unix seconds."""
        return self.turn.now

    @property
    def plugins(self) -> PluginTable:
        """The plugins that the next call will use."""
        return self.dispatcher.plugins

    def set_time(self, now: float) -> None:
        """Set the time for all following events."""
        offset = self.dispatcher.world_offset = self.clock.world_offset if self.clock is not None else 0.0
        self.turn.now = now
        self.turn.world_time = now + offset

    @contextmanager
    def event(self, now: float | None = None) -> Iterator[None]:
        """Set the time, if given, and afterwards deliver what the block has sent to this group.

        `request` and `tick` do the same inline, because they are hot paths.
        """
        if now is not None:
            self.set_time(now)
        yield
        self.router.deliver_local()

    def _start_world_time(self) -> None:
        if self.clock is not None and self.plugins.worlds:
            self.clock.advance_world(self.worlds.time_floor.earliest())
            self.set_time(self.clock())

    def skip_pause(self, since: float, now: float) -> None:
        """Exclude a stop in a debugger from the rooms' deadlines, the resume windows and `ctx.dt`."""
        self.set_time(now)
        self.room_services.downtime.skip_pause(since)
        self.sessions.skip_pause(now - since)
        self.scheduler.periodic_tasks.skip_pause(now - since)

    def is_turn_awaited(self) -> bool:
        """Whether anything waits for this turn to commit."""
        self._release_outputs()
        return self.turn.is_awaited

    def _release_outputs(self) -> None:
        if self.input_replies.receipts:
            self.input_replies.send_receipts()
        self.sync.tick_updates.release()

    def end_turn(self) -> Turn:
        """End the turn, and return what must be committed and sent."""
        self._release_outputs()
        if self.turn.has_changes:
            self.room_services.downtime.record_time()
            self.stops.record_time()
        self.router.new_turn()
        return self.turn.finish()

    @property
    def turn_size(self) -> int:
        """Approximate size in bytes of this turn's entry."""
        return self.turn.size + (self.turn.causes.size if self.turn.causes is not None else 0)

    def tick(self, now: float) -> None:
        """Do the timed work that is due."""
        self.set_time(now)
        self.scheduler.ticks.run()
        self.router.deliver_local()

    def resume_waiters(self) -> None:
        """Continue the executor's waiting work that is due, ahead of the next tick."""
        if self.executor.next_due() <= self.turn.now:
            self.scheduler.ticks.run_one(self.executor)

    def use(self, plugins: PluginTable) -> None:
        """Switch to these plugins from the next call on. Raises PluginLoadError if they are unusable."""
        former = self.dispatcher.plugins
        self.run_inputs()  # their arguments were bound to the old code
        self.dispatcher.use(plugins)
        self.states.load()
        self.core.hold.load()
        self.room_services.watches.load()
        self.rejections.plugins_changed(plugins)
        self.transients.convert()
        self.jobs.plugins_changed(former)
        self.searches.responder.plugins_changed()
        self.sync.followed_fields.load()
        self.send_interval_s = 1 / plugins.max_send_hz
        self.inputs.refresh()
        self.room_services.members.load()  # removes spectators before the new full states are sent
        self.sync.shared.plugins_changed(former)
        self.executor.plugins_changed()
        self.scheduler.periodic_tasks.plugins_changed()
        self.scheduler.rewrites.plugins_changed()
        self.scheduler.gate_polls.plugins_changed()
        self.session_services.erasures.plugins_changed()
        self.session_services.profiles.plugins_changed(former)
        self._start_world_time()
        self.states.refresh()
        self.worlds.plugins_changed(former)
        self.transients.report_resets()
        self._end_orphans()

    def set_level(self, level: int) -> None:
        """Adopt the cluster's feature level."""
        self.dispatcher.level = level

    def run_inputs(self) -> None:
        """Run all queued inputs now, without waiting for their ticks."""
        self.input_runs.run_all()

    def _end_orphans(self) -> None:
        with self.event():
            self.session_services.bots.end_orphans()

    # --- from gateways ---

    def request(
        self, gateway: int, connection: int, kind: int, sequence: int, body: bytes, now: float
    ) -> None:
        """Execute one item of a gateway's stream. `kind` is a RequestKind."""
        if now != self.turn.now:
            self.set_time(now)
        if self._logins.waits:
            is_held = self._logins.holds((gateway, connection), kind, sequence, body)
            if is_held:
                return
        try:
            if kind == _CALL:
                self.client_calls.receive(gateway, connection, sequence, body)
            elif kind == RequestKind.INPUT:
                self.inputs.receive(gateway, connection, body)
            elif kind == RequestKind.PLAIN_UPDATES:
                self.sync.room_states.use_plain_updates(str(unpack(body)["room"]), (gateway, connection))
            elif kind == RequestKind.LOGIN:
                login = read_login(body)
                with self.people.request_from(login.address):
                    self.session_services.logins.login(gateway, connection, sequence, login)
            elif kind == RequestKind.RESUME:
                self.session_services.connections.resume(gateway, connection, sequence, unpack(body))
            elif kind == RequestKind.HTTP:
                self.http.request((gateway, connection, sequence), body)
            elif kind == RequestKind.REJECTED:
                self.turn.output(gateway, [connection], _REPLY, body, sequence)
            elif kind == RequestKind.GONE:
                self.held.drop((gateway, connection))
                self.session_services.connections.on_closed(gateway, connection)
        except LoginMustWait as must_wait:
            self._logins.begin((gateway, connection), kind, sequence, body, must_wait)
        except GameFull as full:
            self._logins.line_up((gateway, connection), kind, sequence, body, full)
        except RequestMustWait as blocked:
            self._logins.hold((gateway, connection), kind, sequence, body, blocked.obstacle)
        self.router.deliver_local()

    def outbox_message(
        self, source: int, number: int, body: bytes, now: float, quarantined: ClientError | None = None
    ) -> None:
        """Execute a message from another group. If `quarantined` is set, fail with that error instead."""
        self.set_time(now)
        self.router.receive(source, number, body, quarantined)

    def gateway_connected(self, gateway: int) -> None:
        """Handle a gateway's new connection to this worker."""
        self.sync.room_states.gateway_connected(gateway)
        self.room_services.downtime.gateway_connected(gateway)
        self._logins.drop_gateway(gateway)
        self.held.drop_gateway(gateway)
        self.inputs.gateway_connected(gateway)
        self.worlds.gateway_connected(gateway)

    def gateway_lost(self, gateway: int, now: float) -> None:
        """Handle a gateway that is presumed dead: disconnect its sessions and drop its outputs."""
        self.set_time(now)
        self.session_services.missed_outputs.dropped(gateway, ALL_OUTPUTS)
        self._logins.drop_gateway(gateway)
        self.inputs.gateway_lost(gateway)
        self.session_services.connections.gateway_lost(gateway)

    def gateway_missed_outputs(self, gateway: int, now: float) -> None:
        """Handle the return of a gateway whose outputs were dropped: make its clients resume."""
        with self.event(now):
            self.session_services.missed_outputs.mark_present(gateway)
            self.session_services.connections.gateway_missed_outputs(gateway)
            self.room_services.resumes.gateway_missed_outputs(gateway)
        self.session_services.missed_outputs.clear_missed(gateway)

    def change_roles(self, name: str, add: Iterable[str], remove: Iterable[str]) -> None:
        """Change the roles that operators have granted to a user. Raises ValueError if that is invalid."""
        with self.event():
            roles = self.session_services.roles
            roles.change(name, add, remove)
            user = named_id("user", name)
            self.session_services.player_limit.roles_changed(user)
            if add or remove:
                self.core.recording.roles(name, roles.of(user))
            for session in self.sessions.of_user(user):
                if session.binding is not None:
                    # Rooms send each member the fields that its new roles may see.
                    self.session_services.memberships.resumes.update_roles(session)

    def kick(self, user: int) -> int:
        """End all sessions of a user; returns how many there were."""
        with self.event():
            return self.session_services.terminator.kick(user)

    def close_room(self, name: str, now: float) -> None:
        """Remove all members from a room of this group, and delete it."""
        with self.event(now):
            self.room_services.members.close(name)

    def outbox_acked(self, target: int, upto: int, round_: int = 0) -> None:
        """Record that `target`, which is in round `round_`, has committed our messages through `upto`."""
        self.rounds.enter(round_)
        self.outbox.confirmed(target, upto)

    def wake_archivers(self) -> None:
        """Make the other groups' archivers connect. Group 0's archiver connects first and wakes the rest."""
        firsts = self.router.groups.firsts
        targets = firsts[1:] if self.group == 0 else firsts[:1]
        for first in targets:
            self.router.send(object_id(first, 0), Wake())

    def retry_call(self, oid: int, *, allow_harm: bool = False) -> None:
        """Run parked work again. Raises NotFound if there is none with this ID."""
        if oid in self.executor.discarded:
            raise NotFound(
                f"{format_oid(oid)} was discarded, and cannot run; compensate for it, and then remove it "
                "with `cs-cluster parked remove`"
            )
        self.core.ledger.set_waiver(oid, is_waived=allow_harm)
        guard = self.scheduler.ticks.crash_guard
        with self.event():
            self.retries.resume(self.retries.find_parked(oid), guard)
        guard.enter(0)

    def abandon_call(self, oid: int, now: float) -> None:
        """Give up parked or discarded work. Raises NotFound if there is none with this ID."""
        with self.event(now):
            if oid in self.executor.discarded:
                self.executor.discarded.dismiss(oid)
            else:
                self.retries.abandon(self.retries.find_parked(oid))

    def background_done(self, work: Background, caller: Caller, result: Result, now: float) -> None:
        """Pass the result of background work to its `then` callback, or to the waiting client."""
        with self.event(now):
            if work.job:
                self.jobs.finish(work.job, result)
            elif work.is_login:
                self._logins.finish(work, result)
            else:
                self.background_work.finish(work, caller, result)

    def undo(self, request: BeginUndo) -> None:
        """Start an operator's undo."""
        with self.event():
            self.undos.begin(request)

    def output(self, gateway: int, connection: int, kind: OutputKind, body: bytes, answer: int) -> None:
        """Send a reply that was produced outside the group, in order with the group's own outputs."""
        self.turn.output(gateway, [connection], kind, body, answer)

    def apply(self, outcome: Outcome, now: float, caller: Caller = SYSTEM_CALLER) -> None:
        """Apply an outcome that no request has caused, such as an operator's write."""
        with self.event(now):
            self.outcomes.apply(outcome, caller)

    def check_invariants(self) -> None:
        """Assert that all subsystems are consistent. Used by tests."""
        for part in (self.store, self.worlds, *self._registries):
            part.check_invariants()

    def check_objects(self, former: Mapping[int, Image | None]) -> None:
        """Like `check_invariants`, but only for these objects. For `former`, see `Store.check_objects`."""
        self.store.check_objects(former)
        self.worlds.check_objects(former)
        self.transients.check_objects(former)
