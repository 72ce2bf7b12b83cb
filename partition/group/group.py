"""One partition group as a state machine: requests, parcels and ticks in; turns out.

It finds a request's session, answers a repeated request from the stored replies, runs a built-in method or a
plugin's, and applies the outcome. It has no sockets, files or clocks: times (Unix seconds) are passed in.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from random import Random
from typing import Any

from msgspec.structs import replace

from connserver.cluster.feature_levels import Level
from connserver.cluster.messages import OutputKind, RequestKind
from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.plugin.results import Result
from connserver.protocol.ids import Groups, named_id, object_id
from connserver.protocol.model import Message, Value, unpack, unpack_checked
from partition.callbacks.causes import Causes
from partition.callbacks.dispatch import Dispatcher
from partition.callbacks.effects import SYSTEM_CALLER, Background, Caller, Kick, Outcome, Tell
from partition.callbacks.plugin_table import PluginTable
from partition.group.administration.plugin_secrets import PluginSecrets
from partition.group.administration.split import Splitter
from partition.group.administration.undos import Undos
from partition.group.http.answers import HttpAnswers
from partition.group.http.requests import HttpRequests
from partition.group.inputs.requests import InputRequests
from partition.group.inputs.runs import InputRuns
from partition.group.messaging.call_routing import CallRouter
from partition.group.messaging.calls import Calls
from partition.group.messaging.operations import KickUser, TellUser, Wake
from partition.group.messaging.outbox import Outbox
from partition.group.outcomes import Outcomes
from partition.group.rooms.downtime import Downtime
from partition.group.rooms.joins import Joins
from partition.group.rooms.members import Members
from partition.group.rooms.resumes import Resumes
from partition.group.rooms.room_registry import RoomRegistry
from partition.group.rooms.room_requests import RoomRequests
from partition.group.rooms.search import RoomSearch
from partition.group.rounds import Rounds
from partition.group.scheduling.periodic_tasks import PeriodicTasks
from partition.group.scheduling.sweeps import Sweeps
from partition.group.scheduling.ticks import Ticks
from partition.group.scheduling.timers import TimerRuns, Timers
from partition.group.scheduling.upkeep import DelayedWrites, Expiry
from partition.group.sessions.bots import Bots
from partition.group.sessions.builtins import BUILTINS, ROOM_METHOD, describe_builtins
from partition.group.sessions.connections import Connections
from partition.group.sessions.endings import Endings
from partition.group.sessions.erasures import Erasures
from partition.group.sessions.held_calls import HeldCalls
from partition.group.sessions.initial_state_rates import InitialStateRates
from partition.group.sessions.logins import Logins, address_in, new_user_limit
from partition.group.sessions.memberships import Memberships
from partition.group.sessions.memory_admission import memory_refusal
from partition.group.sessions.missed_outputs import ALL_OUTPUTS, MissedOutputs
from partition.group.sessions.pending_requests import PendingRequest, pack_reply, request_key
from partition.group.sessions.people import People
from partition.group.sessions.presence import Presence
from partition.group.sessions.profiles import Profiles
from partition.group.sessions.replies import ReplySender
from partition.group.sessions.roles import UserRoles
from partition.group.sessions.session import Session, caller_of_session
from partition.group.sessions.session_registry import SessionRegistry
from partition.group.sessions.token_roles import TokenRoles
from partition.group.sessions.user_states import UserStates
from partition.group.sync.publishing import Publishing, TickUpdates
from partition.group.sync.room_states import RoomStates
from partition.group.sync.room_values import RoomValues
from partition.group.sync.shared_state import SharedState
from partition.group.sync.views import Views
from partition.group.system_objects import SystemObjects
from partition.group.transients import Transients
from partition.group.turn import Turn, TurnBuilder
from partition.objects.store import Store

# looked up once for the message path: members of an Enum are slow to reach in Python 3.11
_CALL, _REPLY = int(RequestKind.CALL), OutputKind.REPLY

DEFAULT_LIMITS = Limits()

IDLE_ROOM_S = 600.0
"""Default time after which a plain room without members and its history are deleted."""


class Group:
    """Everything that a primary worker executes. Its parts are attributes, described in their modules.

    `history`: for the ids of actions; None if the causes of changes are not recorded.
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
        limits: Limits = DEFAULT_LIMITS,
        keepalive_ms: int = 30_000,
        room_idle_s: float = IDLE_ROOM_S,
        open_rooms: bool = True,
        login_by_plugin: bool = False,
        history: Random | None = None,
    ) -> None:
        self.group = group
        self.limits = limits
        self.keepalive_ms = keepalive_ms
        self.open_rooms = open_rooms
        self.first_partition = groups.firsts[group]
        self.store = store
        self.dispatcher = dispatcher
        self.send_interval_s = 1 / dispatcher.plugins.max_send_hz
        """The shortest time between two updates of a room."""
        turn = self.turn = TurnBuilder()
        if history is not None:
            turn.causes = dispatcher.causes = Causes(store, history, lambda: turn.now)
        objects = self.system_objects = SystemObjects(store, turn)
        self.missed_outputs = MissedOutputs(objects, self.first_partition)
        self.rounds = Rounds(objects, self.first_partition)
        self.secrets = PluginSecrets(objects, self.first_partition)
        self.outbox = Outbox(objects, self.first_partition)
        router = self.router = CallRouter(group, groups, self.outbox, turn)
        self.transients = Transients(objects, dispatcher)
        sessions = self.sessions = SessionRegistry(objects, resume_window_s, session_max_age_s)
        self.roles = UserRoles(objects, sessions)
        answers = HttpAnswers(objects, store, turn)
        self.reply_sender = ReplySender(sessions, router, turn)
        outcomes = self.outcomes = Outcomes(dispatcher, self.reply_sender, self.transients, turn)
        self.calls = Calls(objects, router, outcomes)

        rooms = self.rooms = RoomRegistry(objects)
        inputs = self.input_runs = InputRuns(rooms, outcomes, router, turn)
        members = self.members = Members(
            rooms, outcomes, router, self.calls, inputs, turn, room_idle_s, secret
        )
        self.search = RoomSearch(objects, dispatcher, router)
        self.room_requests = RoomRequests(rooms, inputs, outcomes, router, turn)
        self.room_values = RoomValues(rooms, outcomes, router, turn)
        self.views = Views(sessions, rooms, outcomes, router)
        self.room_states = RoomStates(rooms, dispatcher, turn)
        self.user_states = UserStates(sessions, dispatcher, turn)
        rates = self.initial_state_rates = InitialStateRates(router, turn)
        self.shared = SharedState(outcomes, self.room_states, self.user_states, rates, turn)
        self.joins = Joins(rooms, members, outcomes, router, self.shared)
        self.resumes = Resumes(rooms, members, self.shared, router, turn)

        profiles = Profiles(sessions, outcomes, router)
        memberships = self.memberships = Memberships(sessions, profiles, outcomes, router)
        presence = self.presence = Presence(sessions, memberships, outcomes, router, turn)
        self.endings = Endings(sessions, memberships, presence, outcomes, self.roles)
        self.token_roles = TokenRoles(sessions, memberships, turn)
        self.erasures = Erasures(objects, outcomes, router, rooms, self.endings, self.roles, answers)
        self.logins = Logins(
            sessions,
            outcomes,
            presence,
            self.endings,
            self.user_states,
            self.token_roles,
            self.erasures,
            by_plugin=login_by_plugin,
            new_users=new_user_limit(limits, len(groups)),
        )
        self.connections = Connections(sessions, memberships, presence, self.shared, router)
        self.bots = Bots(sessions, memberships, outcomes, router)

        self.http = HttpRequests(self, answers)
        self.held = HeldCalls(turn, self.request)
        self.inputs = InputRequests(rooms, inputs, self.held, dispatcher, turn, limits)
        self.timers = Timers(objects)
        self.downtime = Downtime(objects, self.first_partition, rooms, outcomes, self.timers)
        self.sweeps = Sweeps(group, objects, self.calls, outcomes, router, turn)
        self.splitter = Splitter(group, objects, router, self.outbox, self.rounds, self.sweeps, self.downtime)
        self.undos = Undos(objects, router, outcomes, self.timers)
        tick_updates = self.tick_updates = TickUpdates(self.room_states, turn)
        self.publishing = Publishing(
            self.room_values, self.room_states, tick_updates, self.shared, dispatcher, turn
        )
        self.periodic_tasks = PeriodicTasks(rooms, inputs, tick_updates, outcomes, router, turn)
        self.delayed_writes = DelayedWrites(sessions, rooms, self.transients)
        expiry = Expiry(members, self.endings, router, turn)
        self.ticks = Ticks(
            [
                self.downtime,
                TimerRuns(self.timers, outcomes, router, turn),
                self.periodic_tasks,
                tick_updates,
                members,
                presence,
                self.held,
                self.sweeps,
                self.erasures,
                self.publishing,
                self.token_roles,
                expiry,
                answers,
                self.delayed_writes,
            ],
            slow=(self.downtime, expiry, answers),
        )
        self._parts = (
            self.missed_outputs, sessions, self.roles, rooms, self.search, self.rounds, self.outbox,
            self.transients, self.splitter,
        )  # fmt: skip
        self._http_answers = answers
        router.handle(TellUser, self._on_tell)
        router.handle(Wake, lambda operation: None)
        outcomes.handle(Tell, self._tell)
        router.handle(KickUser, self._on_kick)
        outcomes.handle(
            Kick,
            lambda effect, caller, request: router.send(effect.user, KickUser(effect.user, effect.spared)),
        )
        self._background = background
        outcomes.handle(Background, self._start_background)
        self.people = People(sessions, rooms, members.attendance)
        dispatcher.serve(self.people)

    def load(self, on_progress: Callable[[], None] = lambda: None) -> None:
        """Load sessions, rooms, parcels and timers from the objects in the store.

        `on_progress` is called meanwhile, so that a worker with a large group is not taken for hanging.
        """
        self.system_objects.on_progress = on_progress
        after = (
            self.timers, self.downtime, self.calls, self.sweeps, self.room_states, self.members,
            self.presence, self.token_roles, self.erasures, self._http_answers, self.secrets,
        )  # fmt: skip
        for part in (*self._parts, *after):
            part.load()
        self.inputs.refresh()
        self._end_orphans()

    # --- time and turns ---

    @property
    def now(self) -> float:
        """The time of everything that happens, in Unix seconds."""
        return self.turn.now

    @property
    def plugins(self) -> PluginTable:
        """The plugins of the next call."""
        return self.dispatcher.plugins

    def set_time(self, now: float) -> None:
        """Set the time at which everything that follows happens."""
        self.turn.now = now

    def end_turn(self) -> Turn:
        """End the turn; returns what has to be committed and sent."""
        self.inputs.send_receipts()
        self.tick_updates.release()
        if self.turn.has_changes:
            self.downtime.note()
        self.router.new_turn()
        return self.turn.finish()

    @property
    def turn_size(self) -> int:
        """Approximate size in bytes of this turn's entry."""
        return self.turn.size + (self.turn.causes.size if self.turn.causes is not None else 0)

    def tick(self, now: float) -> None:
        """Do the timed work that is due."""
        self.set_time(now)
        self.ticks.run()
        self.router.deliver_local()

    def use(self, plugins: PluginTable) -> None:
        """Use these plugins from the next call on; PluginLoadError if they cannot be used."""
        former = self.dispatcher.plugins
        self.run_inputs()  # their arguments were bound to the former code
        self.dispatcher.use(plugins)
        self.transients.convert()
        self.send_interval_s = 1 / plugins.max_send_hz
        self.inputs.refresh()
        self.shared.plugins_changed(former)
        self.timers.release()
        self.periodic_tasks.plugins_changed()
        self.members.load()
        self._end_orphans()

    def set_level(self, level: int) -> None:
        """Follow the cluster's feature level."""
        if self.dispatcher.level < Level.INPUTS <= level:
            self.shared.inputs_enabled(self.plugins)
        self.dispatcher.level = level
        self.inputs.refresh()

    def run_inputs(self) -> None:
        """Run the inputs that wait for their ticks now."""
        self.input_runs.run_all()

    def _end_orphans(self) -> None:
        self.bots.end_orphans()
        self.router.deliver_local()

    # --- from gateways ---

    def request(
        self, gateway: int, connection: int, kind: int, sequence: int, body: bytes, now: float
    ) -> None:
        """Carry out one item of a gateway's stream; `kind` is a RequestKind."""
        self.turn.now = now
        if kind == _CALL:
            self._call(gateway, connection, sequence, body)
        elif kind == RequestKind.INPUT:
            self.inputs.receive(gateway, connection, body)
        elif kind == RequestKind.PLAIN_UPDATES:
            self.room_states.use_plain_updates(str(unpack(body)["room"]), (gateway, connection))
        elif kind == RequestKind.LOGIN:
            login = unpack(body)
            with self.people.request_from(address_in(login)):
                self.logins.login(gateway, connection, sequence, login)
        elif kind == RequestKind.RESUME:
            self.connections.resume(gateway, connection, sequence, unpack(body))
        elif kind == RequestKind.HTTP:
            self.http.request((gateway, connection, sequence), body)
        elif kind == RequestKind.REJECTED:
            self.turn.output(gateway, [connection], _REPLY, body, sequence)
        elif kind == RequestKind.GONE:
            self.held.drop((gateway, connection))
            self.connections.gone(gateway, connection)
        self.router.deliver_local()

    def outbox_message(
        self, source: int, number: int, body: bytes, now: float, quarantined: ClientError | None = None
    ) -> None:
        """Carry out a call of another group. `quarantined`: the error to return instead of running it."""
        self.set_time(now)
        self.router.receive(source, number, body, quarantined)

    def gateway_connected(self, gateway: int) -> None:
        """A gateway has a connection to this worker."""
        self.room_states.gateway_connected(gateway)
        self.downtime.gateway_connected(gateway)
        self.inputs.gateway_connected(gateway)

    def gateway_lost(self, gateway: int, now: float) -> None:
        """A gateway is taken for crashed: its sessions wait for a resume, and outputs for it are dropped."""
        self.set_time(now)
        self.missed_outputs.dropped(gateway, ALL_OUTPUTS)
        self.inputs.gateway_lost(gateway)
        self.connections.gateway_lost(gateway)

    def gateway_missed_outputs(self, gateway: int, now: float) -> None:
        """A gateway is back for which outputs were dropped: let its clients resume."""
        self.set_time(now)
        self.missed_outputs.gateway_is_back(gateway)
        self.connections.gateway_missed_outputs(gateway)
        self.resumes.gateway_missed_outputs(gateway)
        self.router.deliver_local()
        self.missed_outputs.clients_resume(gateway)

    def change_roles(self, name: str, add: Iterable[str], remove: Iterable[str]) -> None:
        """Change the roles that operators give to a user; ValueError if that is refused."""
        self.roles.change(name, add, remove)
        for session in self.sessions.of_user(named_id("user", name)):
            if session.binding is not None:
                self.memberships.resume(session, None)  # rooms send each member what its roles may see
        self.router.deliver_local()

    def kick(self, user: int) -> int:
        """End all sessions of a user; returns how many there were."""
        count = self.endings.kick(user)
        self.router.deliver_local()
        return count

    def close_room(self, name: str, now: float) -> None:
        """Take all members out of a room of this group, and delete it."""
        self.set_time(now)
        self.members.close(name)
        self.router.deliver_local()

    def outbox_acked(self, target: int, upto: int, round_: int = 0) -> None:
        """Another group, which is in this round, has committed the parcels from here up to this number."""
        self.rounds.enter(round_)
        self.outbox.confirmed(target, upto)

    def wake_archivers(self) -> None:
        """Let the archivers of the other groups connect. That of group 0 is first, and wakes the rest."""
        firsts = self.router.groups.firsts
        for first in firsts[1:] if self.group == 0 else firsts[:1]:
            self.router.send(object_id(first, 0), Wake())

    def is_repeated(self, gateway: int, connection: int, sequence: int, body: bytes) -> bool:
        """Whether this call has run or is in progress, so that it will not run again."""
        session, request_id = self.sessions.at(gateway, connection), unpack_checked(body).get("id")
        key = request_key(request_id, (gateway, connection, sequence))
        return session is not None and key in session.replies

    def _call(self, gateway: int, connection: int, sequence: int, body: bytes) -> None:
        if self.inputs.receipts:
            self.inputs.send_receipts()  # clients without ids match replies by their order
        if self.held.calls and (gateway, connection) in self.held.calls:
            self.held.hold((gateway, connection), sequence, body)
            return
        session, message = self.sessions.at(gateway, connection), unpack_checked(body)
        msg, request_id = str(message["msg"]), message.get("id")
        if session is None:
            if not self.connections.awaits_confirmation(gateway, connection):
                self._reply_without_session(gateway, connection, sequence, msg, request_id)
            return
        key = request_key(request_id, (gateway, connection, sequence))
        if key in session.replies:
            self.reply_sender.repeat(session, key, (gateway, connection, sequence))
            if msg == "room.join":
                self.memberships.join_repeated(session, session.replies[key], str(message.get("room")))
            return
        request = PendingRequest(session.oid, key, (gateway, connection, sequence), msg, request_id)
        if session.replies.is_expired(key):
            error = ClientError(
                "id_expired",
                f"the reply to id {key} is not kept any more, or the request comes too late: it may have run",
            )
            self.turn.output(gateway, [connection], _REPLY, request.pack_error(error), sequence)
            return
        if msg == "room.join" and self.initial_state_rates.must_wait(session.user):
            self.held.hold((gateway, connection), sequence, body)
            return
        if self.dispatcher.memory is not None and (refusal := memory_refusal(self, session, msg, len(body))):
            self.reply_sender.reply(request, {}, refusal, durable=False)
            return
        self._run(session, request, message)

    def _run(self, session: Session, request: PendingRequest, message: Message) -> None:
        builtin = BUILTINS.get(request.msg)
        if builtin is None:
            method = self.plugins.methods.get(request.msg)
            builtin = ROOM_METHOD if method is not None and method.room else None
        if builtin is None:
            arguments = {name: value for name, value in message.items() if name not in ("msg", "id")}
            caller = caller_of_session(session)
            outcome = self.dispatcher.call(
                request.msg, arguments, me=session.user, caller=caller, now=self.now
            )
            self.outcomes.apply(outcome, caller, request)
            return
        try:
            fields = builtin.run(self, session, request, message)
        except ClientError as error:
            self.reply_sender.reply(request, {}, error, durable=False)
            return
        if fields is not None:
            self.reply_sender.reply(request, fields, None, durable=False)

    def _reply_without_session(
        self, gateway: int, connection: int, sequence: int, msg: str, request_id: Value
    ) -> None:
        if msg == "methods":
            fields: Message = {"status": 0, "methods": self.describe(frozenset(), logged_in=False)}
        else:
            fields = {**ClientError("unauthorized", f"{msg}: log in first").fields()}
        body = pack_reply(msg, request_id, fields)
        self.turn.output(gateway, [connection], _REPLY, body, sequence)

    def describe(self, roles: frozenset[str], *, logged_in: bool = True) -> list[Value]:
        """The methods that a session with these roles may call: built-in ones, then those of plugins."""
        return [*describe_builtins(logged_in=logged_in), *self.plugins.describe(roles)]

    def _tell(self, tell: Tell, caller: Caller, request: PendingRequest | None) -> None:
        self.router.send(tell.user, TellUser(tell.user, tell.message))

    def _on_kick(self, kick: KickUser) -> None:
        self.endings.kick(kick.user, kick.spared)

    def _on_tell(self, tell: TellUser) -> None:
        for session in self.sessions.of_user(tell.user):
            if not session.bot:
                self.sessions.send_event(session, tell.message)

    def retry_call(self, oid: int) -> None:
        """Run a parked continuation again."""
        self.calls.retry(oid)
        self.router.deliver_local()

    def _start_background(self, work: Background, caller: Caller, request: PendingRequest | None) -> None:
        if work.deferred:
            work = replace(work, question=request)
        if work.call is None:
            self._background(work, caller)
        else:
            self.calls.send_from_memory(work.call, caller, partial(self._continue_background, work, caller))

    def background_done(self, work: Background, caller: Caller, result: Result, now: float) -> None:
        """Call the `then` of background work with its result, or answer the client with that."""
        self.set_time(now)
        self._continue_background(work, caller, result)
        self.router.deliver_local()

    def _continue_background(self, work: Background, caller: Caller, result: Result) -> None:
        if work.then:
            with self.people.request_from(work.address):
                outcome = self.dispatcher.internal(
                    work.then,
                    work.arguments,
                    me=work.oid,
                    caller=caller,
                    now=self.now,
                    result=result,
                    runs_again=work.question is not None,
                )
        else:
            outcome = self.dispatcher.returned(work.function, result, caller)
        self.outcomes.apply(outcome, caller, work.question)

    def undo(self, arguments: dict[str, Any]) -> None:
        """Begin an operator's undo; ValueError if the arguments are wrong."""
        self.undos.begin(arguments)
        self.router.deliver_local()

    def output(self, gateway: int, connection: int, kind: OutputKind, body: bytes, answer: int) -> None:
        """Send a reply that was made outside the group, in order with the others."""
        self.turn.output(gateway, [connection], kind, body, answer)

    def apply(self, outcome: Outcome, now: float) -> None:
        """Apply an outcome that no request has caused, such as an operator's write."""
        self.set_time(now)
        self.outcomes.apply(outcome, SYSTEM_CALLER)
        self.router.deliver_local()

    def check_invariants(self) -> None:
        """All parts are consistent; called by tests."""
        for part in (self.store, *self._parts):
            part.check_invariants()
