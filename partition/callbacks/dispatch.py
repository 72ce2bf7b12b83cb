"""Executes one callback and returns its `Outcome`.

A call is one transaction. If the callback raises, the transaction is rolled back and nothing is sent; no
plugin exception escapes this module. Clients can reach only methods that are declared for clients, and only
with the required role. The objects that an Outcome lists as changed are already in the store.

A callback that uses a lent object is rolled back, and its outcome `waits_for` that object. The exception is a
*stale read*: inputs, ticks and the like see the values from before the loan, if they have no durable result.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from connserver.cluster.admin_api.objects import ObjectPage, StoredObject
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Image
from connserver.errors import ClientError, InvalidName
from connserver.limits import SLOW_CALLBACK_MS, STEP_CREDIT_S
from connserver.plugin.http import Envelope, HttpRequest
from connserver.plugin.results import Result
from connserver.plugin.rooms import Member
from connserver.plugin.values import outgoing
from connserver.protocol.ids import format_oid, named_id, partition_of
from connserver.protocol.model import Message, Value
from connserver.protocol.names import new_user_problem
from connserver.protocol.objects import Object
from connserver.runtime.metrics import Histogram
from connserver.world import Avatar
from connserver.world.avatar import MOVES, STEER
from connserver.world.context import running
from partition.callbacks import object_administration
from partition.callbacks.arguments import NAME_ARGUMENT
from partition.callbacks.batches import Batch
from partition.callbacks.borrowing import Borrowed, with_objects
from partition.callbacks.causes import Causes, is_payment, new_payment
from partition.callbacks.context import RunContext
from partition.callbacks.context_objects import NOBODY
from partition.callbacks.deadline import HandlerTimeout, TimeLimits
from partition.callbacks.effects import (
    OPERATOR,
    SYSTEM_CALLER,
    Background,
    Call,
    Caller,
    Outcome,
    any_durable,
)
from partition.callbacks.environment import CallbackEnvironment, Nobody, OnLog, People, Zones
from partition.callbacks.hang_guard import HangGuard
from partition.callbacks.http_results import without_envelope
from partition.callbacks.incidents import Incidents
from partition.callbacks.input_arguments import NO_KEYWORDS
from partition.callbacks.login_handlers import bind_continuation
from partition.callbacks.payments import mark_payment
from partition.callbacks.plugin_table import HttpRoute, Method, PluginTable, is_client_call
from partition.callbacks.rate_limits import MethodRates
from partition.callbacks.return_values import read_return_value, reply_fields_of
from partition.callbacks.targets import id_taken, open_target
from partition.callbacks.task_schedule import TaskSchedule
from partition.callbacks.tile_access import ChunksNeeded, Rerun
from partition.callbacks.world_table import WorldKind
from partition.objects.kinds import USER
from partition.objects.memory import MemoryLimit, MemoryLimitReached
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject
from partition.objects.text_search import TextSearch
from partition.objects.transaction import ObjectLent, Transaction

MAX_MEASURED_METHODS = 256
OTHER_METHODS = "other"


class CallbackTimes(dict[str, Histogram]):
    """Histograms of callback durations, by method. Methods beyond MAX_MEASURED_METHODS share one."""

    def __missing__(self, method: str) -> Histogram:
        if len(self) >= MAX_MEASURED_METHODS and method != OTHER_METHODS:
            return self[OTHER_METHODS]
        histogram = self[method] = Histogram("connserver_callback_seconds")
        return histogram


class Dispatcher:
    """Executes the callbacks of a group, one at a time.

    `on_incident(number, traceback)` is called when a plugin fails, and `on_slow(method, milliseconds)` when a
    callback takes SLOW_CALLBACK_MS or longer by `clock`. Calls that would exceed `memory` are refused.
    """

    def __init__(
        self,
        store: Store,
        plugins: PluginTable,
        *,
        random: Random,
        on_incident: Callable[[str, str], None],
        incident_prefix: str = "n1",
        clock: Callable[[], float] = time.perf_counter,
        on_slow: Callable[[Method, float], None] = lambda method, milliseconds: None,
        on_log: OnLog = lambda level, plugin, text, facts: None,
        memory: MemoryLimit | None = None,
    ) -> None:
        self.store = store
        self.random = random
        self.world_offset = 0.0
        """How far world time is ahead of `now`."""
        self.runs = 0
        """How many callbacks have been executed."""
        self.causes: Causes | None = None
        """Where the causes of changes are collected; None if no history is kept."""
        self._context: RunContext | None = None
        self.clock = clock
        self._on_slow = on_slow
        self._on_log = on_log
        self.memory = memory
        self._incidents = Incidents(incident_prefix, random.getrandbits(32), on_incident, clock)
        self._rates = MethodRates()
        self.hang_guard = HangGuard()
        self.times = CallbackTimes()
        self.schedule = TaskSchedule(store)
        self._people: People = Nobody()
        self._zones: Zones | None = None
        self._level: int = KNOWN
        self.use(plugins)

    def use(self, plugins: PluginTable) -> None:
        """Use these plugins from the next call on; PluginLoadError if they cannot read a stored object."""
        plugins.refuse_unreadable(self.store)
        self.plugins = plugins
        self._incidents.clear_failing()
        self._environment = CallbackEnvironment(
            plugins, self.random, self._on_log, self._people, self._level, self._zones
        )
        for problem in self.store.bind(plugins.kinds):
            self.report(problem)
        self.schedule.use(plugins.periodic_tasks)

    def serve(self, people: People, zones: Zones) -> None:
        """Give callbacks access to the group's sessions, rooms and zones."""
        self._people, self._zones = people, zones
        self._environment = replace(self._environment, people=people, zones=zones)

    @property
    def level(self) -> int:
        """The cluster's feature level, as this worker knows it."""
        return self._level

    @level.setter
    def level(self, level: int) -> None:
        self._level = level
        self._environment = replace(self._environment, level=level)

    def failing(self) -> list[dict[str, str]]:
        """Methods that failed recently, for operators."""
        return self._incidents.failing()

    @property
    def running(self) -> Method | None:
        """The callback that is being executed, if any. Can be read from other threads."""
        context = self._context
        return None if context is None else context.method

    def is_overdue(self, limits: TimeLimits, charge: Callable[[float, float], float]) -> bool:
        """Whether a callback is running and has exceeded its plugin's time limit; see `Deadline.charge`."""
        context = self._context
        if context is None:
            return False
        return charge(context.started, self.clock()) >= limits.of(context.method.plugin)

    # --- calls ---

    def call(self, method: str, fields: Message, *, me: int, caller: Caller, now: float) -> Outcome:
        """Execute a client's call. `fields` are the message's fields, without `msg` and `id`."""
        callback = self.plugins.methods.get(method)
        if callback is None:
            return Outcome(error=ClientError("unknown_method", f"there is no method {method}"))
        refusal = self.refusal(callback, caller, now)
        if refusal is not None:
            return Outcome(error=refusal)
        try:
            positional, keywords = callback.signature.bind(fields)
        except ClientError as error:
            return Outcome(error=error)
        if callback.signature.borrows:
            return self._as_call(callback, me, fields)
        outcome = self._run(
            callback,
            partition_of(me),
            me,
            caller,
            now,
            positional,
            keywords,
            runs_again=True,
            can_restart=True,
        )
        return outcome if outcome.error is None else self.rerun(outcome, callback, me, fields)

    def rerun(
        self,
        outcome: Outcome,
        method: Method,
        me: int,
        arguments: Message,
        result: Result | None = None,
        *,
        may_fail: bool = True,
    ) -> Outcome:
        """If a callback has failed for lack of chunks, return the outcome that repeats it with them."""
        if not (isinstance(outcome.error, ChunksNeeded) and outcome.error.chunks):
            return outcome
        return self._as_call(
            method,
            me,
            arguments,
            Rerun(outcome.error.chunks, may_fail, None if result is None else asdict(result)),
        )

    def _as_call(self, method: Method, me: int, arguments: Message, rerun: Rerun | None = None) -> Outcome:
        """Return the outcome that runs a borrowing method as a call, which can fetch its objects."""
        entity = self._zones.read(me) if self._zones is not None and self.plugins.worlds else None
        target, name = me if entity is None else entity.oid, self.plugins.call_name(method)
        call = Call(
            target=target, origin=me, method=name, arguments=arguments, then="", deferred=True, rerun=rerun
        )
        return Outcome(deferred=True, effects=[call], partition=partition_of(me))

    def refusal(self, method: Method, caller: Caller, now: float) -> ClientError | None:
        """Why a client may not call a method now: a missing role, its rate limit, or a guard."""
        if method.roles and (error := missing_role(method, caller)) is not None:
            return error
        if method.rate_hz:
            session = caller.session if method.fast and not method.attribute else 0  # an avatar has one
            credit_s = STEP_CREDIT_S if method.step_hz else 0.0
            error = self._rates.take(
                caller.user, method.name, method.rate_hz, now, fair_to=session, credit_s=credit_s
            )
            if error is not None:
                return error
        return self.veto(method.guard, caller, now) if method.guard else None

    def veto(self, topic: str, caller: Caller, now: float) -> ClientError | None:
        """Run the guards of a topic on the caller's user object, and return the first objection."""
        for guard in self.plugins.guards.get(topic, ()):
            read_only = replace(guard, function=partial(_run_read_only, guard))
            if (error := self.hook(read_only, caller.user, caller, now, stale_reads=True).error) is not None:
                return error
        return None

    def too_often(self, session: int, method: str, rate_hz: float, now: float) -> ClientError | None:
        """Count a call, and return an error if the session exceeds `rate_hz`."""
        return self._rates.take(session, method, rate_hz, now)

    def in_room(
        self,
        method: Method,
        me: int,
        member: Member | None,
        arguments: Message,
        *,
        caller: Caller,
        now: float,
        create: str = "",
        values: Message | None = None,
    ) -> Outcome:
        """Execute a method or hook of a room object. `member` is the member that it concerns, if any.

        If the room's object does not exist yet, `create` is the room's name, and `values` are its initial
        fields.
        """
        try:
            positional, keywords = method.signature.bind(arguments)
        except ClientError as error:
            return Outcome(error=error)
        if method.signature.borrows:
            return self._as_call(method, me, arguments)
        if member is not None:
            positional.insert(0, member)
        outcome = self._run(
            method,
            partition_of(me),
            me,
            caller,
            now,
            positional,
            keywords,
            named=create,
            values=values,
            stale_reads=method.fast,
            can_restart=method.room in self.plugins.worlds,
        )
        return outcome if outcome.error is None else self.rerun(outcome, method, me, arguments)

    def run_batch(self, batch: Batch, me: int, now: float) -> Outcome:
        """Execute steps of a room in one transaction. The outcome is that of step `batch.last`."""
        step = batch.steps[batch.first]
        return self._run(step.method, me >> 48, me, step.caller, now, [], {}, batch=batch, stale_reads=True)

    def on_entity(
        self,
        method: Method,
        body: int,
        caller: Caller,
        now: float,
        positional: Sequence[Any] = (),
        keywords: Mapping[str, Any] = NO_KEYWORDS,
        input_time: float = 0.0,
        begun: bool = False,
    ) -> Outcome:
        """Execute an input, message or hook of an entity, with arguments that are already converted.

        Its zone must be up to date. For `begun`, see `Transaction.finish`. If the outcome `needs_chunks`,
        pass it to `rerun`.
        """
        return self._run(
            method,
            body >> 48,
            body,
            caller,
            now,
            positional,
            keywords,
            input_time=input_time,
            on_entity=True,
            begun=begun,
            stale_reads=True,
        )

    def on_zone(
        self,
        method: Method,
        function: Callable[..., None],
        address: int,
        caller: Caller,
        now: float,
        arguments: Message,
    ) -> Outcome:
        """Like `on_entity`, for a function that runs under a method's name in a zone, without a `me`."""
        method = replace(method, function=function)
        return self._run(
            method, partition_of(address), None, caller, now, (), arguments, on_entity=True, begun=True
        )

    def run_for_world(
        self,
        world: WorldKind,
        name: str,
        function: Callable[[RunContext], None],
        partition: int,
        caller: Caller,
        now: float,
    ) -> Outcome:
        """Execute a function of the server that creates entities, as a callback of the world's plugin."""
        template = self.plugins.internal_of(world.avatar.cls._remove)
        method = replace(
            template, name=f"{world.name}.{name}", function=function, plugin=world.avatar.kind.plugin
        )
        return _with_stored_cause(self._run(method, partition, None, caller, now, (), NO_KEYWORDS))

    def choose(self, route: HttpRoute, request: HttpRequest, partition: int, now: float) -> Outcome:
        """Evaluate an HTTP request's idempotency key and target object; see `http_assembly`."""
        return self._run(route.choose, partition, None, SYSTEM_CALLER, now, [request], {})

    def http(
        self,
        route: HttpRoute,
        request: HttpRequest,
        *,
        partition: int,
        me: int | None,
        named: str,
        caller: Caller,
        now: float,
    ) -> Outcome:
        """Answer an HTTP request. `named`: the name of the object, if it is to be created."""
        return self._run(route.run, partition, me, caller, now, [request], {}, named=named, runs_again=True)

    def internal(
        self,
        method: str,
        arguments: Message,
        *,
        me: int,
        caller: Caller,
        now: float,
        result: Result | None = None,
        runs_again: bool = False,
        can_restart: bool = True,
        borrowed: Borrowed | None = None,
    ) -> Outcome:
        """Execute a stored call: for `ctx.call`, a `then` (with its `result`) or a timer.

        `runs_again`, `can_restart`: see RunContext.
        """
        callback = self.plugins.called(method)
        if callback is None:
            reason = f"no attached plugin has the internal method {method}"
            return Outcome(error=ClientError("unknown_method", reason), failed=True)
        if result is not None and isinstance(result.value, Envelope):
            callback, result = without_envelope(callback, result.value)
        is_clients = is_client_call(method)
        try:
            if is_clients:
                positional, keywords = self._bind_clients(callback, arguments, me, caller)
            else:
                positional, keywords = callback.signature.bind_internal(arguments, result)
        except ClientError as error:
            return Outcome(error=error, failed=True)
        if callback.signature.borrows and borrowed is None:
            return self._as_call(callback, me, arguments)
        named = arguments.get(NAME_ARGUMENT) if callback.create else None
        outcome = self._run(
            callback,
            partition_of(me),
            me,
            caller,
            now,
            positional,
            keywords,
            named=str(named or ""),
            begun=not is_clients,
            runs_again=runs_again,
            can_restart=can_restart,
            borrowed=borrowed,
        )
        if outcome.error is not None and borrowed is None:
            outcome = self.rerun(outcome, callback, me, arguments, result, may_fail=is_clients)
        return _with_stored_cause(outcome)

    def _bind_clients(
        self, method: Method, fields: Message, me: int, caller: Caller
    ) -> tuple[list[Any], dict[str, Any]]:
        """Convert the arguments of a client's call that has waited. Its user may have left a room since."""
        positional, keywords = method.signature.bind(fields)
        if method.room in self.plugins.rooms:
            member = self._people.member_at(me, caller.session)
            if member is None:
                raise ClientError("forbidden", f"{method.name}: no longer a member of the room")
            positional.insert(0, member)
        return positional, keywords

    def returned(self, function: str, result: Result, caller: Caller) -> Outcome:
        """Return the outcome that sends a background function's result to a client."""
        error = result.failure()
        if error is not None or result.value is None:
            return Outcome(error=error)
        try:
            return Outcome(result=reply_fields_of(result.value, caller.http))
        except ValueError as fault:
            incident = self._incidents.report_unheard(
                f"{function} returned a value that cannot be sent: {fault}"
            )
            return Outcome(error=ClientError("plugin_error", f"{function} failed", incident=incident))

    def report_unheard(self, method: str, me: int, caller: Caller, error: ClientError) -> None:
        """Report why a call without `then` did not run, for example because its object was deleted.

        A refusal by the called plugin is normal game logic, and a failure is already an incident, so neither
        is reported.
        """
        is_bad_name = error.code == InvalidName.CODE or me == NOBODY
        if error.error != "refused" and error.incident is None and not is_bad_name:
            user = f", for user {caller.name}" if caller.name else ""
            what = f"a call of {method} at {format_oid(me)}{user} had no effect: {error.reason}"
            self._incidents.report_unheard(f"{what}\nThe caller has no `then` that could receive the error.")

    def report(self, text: str) -> None:
        """Report a problem with a plugin as an incident that no caller receives."""
        self._incidents.report_unheard(text)

    def report_failure(self, method: Method, error: BaseException) -> str:
        """Report an exception of plugin code that has run outside a callback, and return the incident."""
        return self._incidents.report(method, error).incident or ""

    def hook(
        self,
        method: Method,
        me: int,
        caller: Caller,
        now: float,
        offered: Mapping[str, Value] = NO_KEYWORDS,
        *,
        stale_reads: bool = False,
    ) -> Outcome:
        """Execute a hook on a user object. It receives those `offered` arguments that it declares."""
        try:
            positional, keywords = method.signature.bind_internal(offered, None)
        except ClientError as error:
            self.report(error.reason)
            return Outcome(error=error, failed=True)
        return _with_stored_cause(
            self._run(
                method, partition_of(me), me, caller, now, positional, keywords, stale_reads=stale_reads
            )
        )

    def about_user(
        self, method: Method, name: str, now: float, caller: Caller = SYSTEM_CALLER, **offered: Value
    ) -> Outcome:
        """Execute a callback that gets a user's name instead of the object, in the partition of the user."""
        positional, keywords = method.signature.bind_internal({"user": name, **offered}, None)
        partition = partition_of(named_id(USER, name))
        return _with_stored_cause(
            self._run(method, partition, None, caller, now, positional, keywords, stale_reads=True)
        )

    def login(
        self, oid: int, fields: Message, now: float, finished: tuple[Background, Result] | None = None
    ) -> Outcome:
        """Execute the `@plugin.login` callback: the result is `{"roles": […]}`, or the client's error.

        `oid`: the id of the user's object, which may not exist yet. `fields`: those of the `login` message.
        `finished`: the work for which the callback has waited, and its result. Its `then` runs instead.
        """
        method = self.plugins.login
        if method is None:
            reason = "no attached plugin has a @plugin.login callback, which this server requires"
            return Outcome(error=ClientError("unauthorized", reason))
        try:
            if finished is None:
                positional, keywords = method.signature.bind(fields)
            else:
                method, positional, keywords = bind_continuation(self.plugins, fields["user"], *finished)
        except ClientError as error:
            return Outcome(error=error)
        outcome = self._run(
            method,
            partition_of(oid),
            None,
            SYSTEM_CALLER,
            now,
            positional,
            keywords,
            runs_again=True,
            stale_reads=True,
        )
        return _refusing_login(_with_stored_cause(outcome))

    def admit(self, method: Method, name: str, now: float) -> Outcome:
        """Execute an `admit` callback: the outcome has an error if the user must not log in."""
        return _refusing_login(self.about_user(method, name, now))

    def every(self, name: str, partition: int, dt: float, now: float, me: int | None = None) -> Outcome:
        """Execute a periodic task in one partition or on one object, unless it is paused after a timeout."""
        schedule = self.schedule
        has_timed_out = schedule.has_timed_out(name, partition, me)
        if has_timed_out and schedule.is_paused((name, partition, me), now):
            return Outcome()
        method = self.plugins.periodic_tasks[name].method
        outcome = self._run(method, partition, me, SYSTEM_CALLER, now, [], {}, dt=dt, stale_reads=True)
        if outcome.error is not None and outcome.error.error == "timeout":
            schedule.pause((name, partition, me), now)
        elif has_timed_out:
            schedule.clear_timeouts((name, partition, me))
        return outcome

    # --- users and operators ---

    def open_user(self, oid: int, name: str) -> Outcome:
        """Create the user object if it does not exist. Fails with `conflict` if its ID belongs to another
        name.

        Earlier releases allowed invisible characters in names. Existing users keep them, but new ones are
        refused.
        """
        existing = self.user_name(oid)
        if existing is not None:
            if self.store.is_damaged(oid):
                image = self.store.image(oid)
                assert image is not None
                return Outcome(error=DamagedObject(image).refusal())
            return Outcome(error=None if existing == name else id_taken(oid, name))
        if reason := new_user_problem(name):
            return Outcome(error=ClientError("bad_argument", reason))
        caller = Caller(user=oid, session=0, name=name, roles=frozenset())
        outcome = object_administration.create(
            self.store, self.plugins, self.plugins.kind_of_user(), oid, name, {}
        )
        return self.record_cause(outcome, caller, "login")

    def user_name(self, oid: int) -> str | None:
        """The name of a user object or another named object; None if there is no such object."""
        return object_administration.name_of(self.store, oid)

    def admin_get(self, oid: int) -> StoredObject:
        """An object, for operators; ClientError `not_found`."""
        return object_administration.get(self.store, self.plugins, oid)

    def admin_list(self, kind: str, after: int, limit: int, search: TextSearch | None = None) -> ObjectPage:
        """A page of the objects with ids above `after`."""
        return object_administration.list_objects(self.store, self.plugins, kind, after, limit, search)

    def admin_put(
        self,
        oid: int | None,
        kind: str,
        fields: Mapping[str, Value],
        near: int | None = None,
        caller: Caller = OPERATOR,
        called: str = "object.put",
    ) -> Outcome:
        """Change an object's fields, or create it; without `oid` in the partition of `near`.

        `caller`, `called`: the cause, for the history.
        """
        outcome = object_administration.put(self.store, self.plugins, oid, kind, fields, near)
        return self.record_cause(outcome, caller, called)

    def admin_delete(self, oid: int, caller: Caller = OPERATOR, called: str = "object.delete") -> Outcome:
        """Delete a plugin's object; system objects are refused. `caller` and `called` are for the history."""
        outcome = object_administration.delete(self.store, self.plugins, oid)
        return self.record_cause(outcome, caller, called)

    def admin_reverse(self, oid: int, *change: Any, caller: Caller) -> Outcome:
        """Undo a change to an object; see `object_administration.reverse`."""
        outcome = object_administration.reverse(self.store, self.plugins, oid, *change)
        return self.record_cause(outcome, caller, "undo")

    # --- execution ---

    def _run(
        self,
        method: Method,
        partition: int,
        me: int | None,
        caller: Caller,
        now: float,
        positional: Sequence[Any],
        keywords: Mapping[str, Any],
        *,
        dt: float = 0.0,
        input_time: float = 0.0,
        on_entity: bool = False,
        named: str = "",
        values: Message | None = None,
        begun: bool = False,
        runs_again: bool = False,
        can_restart: bool = False,
        batch: Batch | None = None,
        stale_reads: bool = False,
        borrowed: Borrowed | None = None,
    ) -> Outcome:
        """Run a callback, or a `batch` of them, in one transaction.

        If `me` does not exist and is `named`, it is created with `values`. For `begun`, see
        `Transaction.finish`; for `runs_again` and `can_restart`, see `RunContext`.
        """
        assert self._context is None, "callbacks run one at a time"
        lent = self.store.lent
        # Once a handler of an entity has been deferred, only moves may overtake it.
        if me in lent and (not stale_reads or (lent[me] and method.name not in MOVES)):
            return Outcome(error=ObjectLent(me))
        has_client = not on_entity or caller is not SYSTEM_CALLER
        if has_client and (quarantined := self.hang_guard.enter_callback(method, caller)) is not None:
            return Outcome(error=quarantined, failed=True)
        self.runs += 1
        if method.payment:
            action = new_payment(now, self.random, is_silent=method.payment == "refund")
            caller = replace(caller, action=action)
        transaction = Transaction(self.store, self.plugins.kinds, partition)
        context = RunContext(
            self._environment, transaction, method, caller, me, now, dt, runs_again, on_entity or can_restart
        )
        if self.plugins.worlds:
            running.set(context)
            context.world_time = context.present = now + self.world_offset
            context.input_time = input_time and input_time - self.world_offset
            if not on_entity and me is not None and self._zones is not None:
                self._zones.prepare(me)
        context.started = self.clock()
        try:
            targets = (
                () if me is None else (open_target(self.plugins, method, transaction, me, named, values),)
            )
            if borrowed is not None and targets:
                positional, keywords = with_objects(
                    method.signature, transaction, targets[0], borrowed, positional, keywords
                )
            avatar = targets[0] if targets and isinstance(targets[0], Avatar) else None
            speed = avatar.speed if avatar is not None else 0.0
            if avatar is not None and avatar.cs_input_lag_s:
                context.world_time = avatar._own_time(context.present)
            self._context = context
            if on_entity and targets:
                handler = getattr(targets[0], method.attribute)
                value = (
                    handler(context, *positional, **keywords) if positional or keywords else handler(context)
                )
            elif batch is None:
                value = method.function(context, *targets, *positional, **keywords)
            else:
                assert targets
                value = batch.run(context, targets[0], self.hang_guard, self.clock, self.times)
                caller = context.caller
            # the time limit must not interrupt the server's own code, which follows
            self._context = None
            if avatar is not None and avatar.speed != speed:
                avatar._slow_down(speed)
            if context.tiles is not None:
                context.tiles.write()
            if (
                lent
                and (not stale_reads or any_durable(context.effects))
                and (used := transaction.conflict())
            ):
                raise used
            return self._commit(context, value, targets, avatar, begun)
        except BaseException as error:
            self._context = None
            if transaction.is_applied:
                raise  # the process ends, because the call can neither be completed nor be undone
            if isinstance(error, MemoryError):
                traceback.clear_frames(error.__traceback__)  # frees the plugin's allocations
            # any exception in a plugin, even SystemExit, fails only its call
            transaction.roll_back()
            if isinstance(error, KeyboardInterrupt):
                raise
            if lent and not stale_reads and (used := transaction.conflict()):
                return Outcome(error=used)  # it may have failed because of the old values
            return self._failure(context, error, caller, batch)
        finally:
            context.closed = True
            if context.tiles is not None:
                context.tiles.close()
            if has_client:
                self.hang_guard.leave_callback()
            elapsed_s = self.clock() - context.started
            if batch is not None:
                batch.last_s = elapsed_s
            self.times[context.method.name].observe(elapsed_s)
            if elapsed_s * 1000 >= SLOW_CALLBACK_MS:
                self._on_slow(context.method, elapsed_s * 1000)

    def _commit(
        self, context: RunContext, value: Any, targets: Iterable[Object], avatar: Avatar | None, begun: bool
    ) -> Outcome:
        """Check and apply what a callback has done that has returned `value`."""
        transaction, caller, me, name = context.transaction, context.caller, context.me, context.method.name
        outcome = Outcome(context.effects, transaction.partition)
        if value is not None:
            outcome.result, outcome.error, outcome.deferred = read_return_value(value, context, caller.http)
        if len(context.effects) > 1:
            context.check_size()
        if caller.http and me:
            outcome.before = self.store.image(me) or Image(me, "", 0, None)
        outcome.images = transaction.finish(self.memory, begun=begun)
        if transaction.borrowed:
            outcome.edits = transaction.edits()
        if avatar is not None and (
            outcome.images
            or outcome.effects
            or outcome.edits
            or (me in self.store.changed_entities and name != STEER)
        ):
            self.store.set_transient(avatar._oid, "cs_route_final_at", context.world_time)
        if caller.action and is_payment(caller.action):
            mark_payment(outcome, caller, [*targets, *(each.live for each in transaction.borrowed.values())])
        return outcome if self.causes is None else self.record_cause(outcome, caller, name)

    def _failure(
        self, context: RunContext, error: BaseException, caller: Caller, batch: Batch | None
    ) -> Outcome:
        """Return the outcome of a callback that has raised `error` and has been rolled back."""
        if context.tiles is not None and context.tiles.needed is not None:
            return Outcome(error=ChunksNeeded(context.tiles.needed.chunks))
        if batch is not None:
            batch.fail(error)
            if not batch.is_reported:
                # An earlier input of this transaction may be at fault, so the steps are run again.
                return Outcome(failed=True)
        if isinstance(error, InvalidName) and (caller.user or context.runs_again or context.address):
            # The name probably came from a client, which must not be able to cause incidents.
            return Outcome(
                error=ClientError("bad_argument", str(error), code=InvalidName.CODE), is_raised=True
            )
        failed = not isinstance(error, ClientError) or isinstance(error, MemoryLimitReached)
        refusal = self._client_error(context.method, error, context.started)
        return Outcome(error=refusal, failed=failed, is_raised=True, partition=context.partition)

    def record_cause(self, outcome: Outcome, caller: Caller, called: str) -> Outcome:
        """Add the cause of an outcome to the history, if one is kept."""
        if self.causes is not None and (outcome.images or outcome.effects or outcome.edits):
            outcome.caller = self.causes.add(caller, called)
        return outcome

    def _client_error(self, method: Method, error: BaseException, started: float) -> ClientError:
        """The error that the client receives; unless the plugin refused the call, it is also an incident."""
        if isinstance(error, ClientError):
            return self._checked_error(method, error)
        if isinstance(error, DamagedObject):
            return error.refusal()
        reported = self._incidents.report(method, error)
        if isinstance(error, HandlerTimeout):
            took_ms = (self.clock() - started) * 1000
            reason = f"{method.name} was interrupted after {took_ms:.0f} ms and rolled back"
            return ClientError("timeout", reason, incident=reported.incident)
        return reported

    def _checked_error(self, method: Method, error: ClientError) -> ClientError:
        """Return the error without its traceback, or an incident if its strings cannot be sent."""
        try:
            outgoing([error.reason, error.code])
        except ValueError as fault:
            return self._incidents.report(method, fault)
        error.__traceback__ = error.__context__ = error.__cause__ = None
        return error


def missing_role(method: Method, caller: Caller) -> ClientError | None:
    """The error for a caller who has none of the roles that a method requires."""
    if method.roles and method.roles.isdisjoint(caller.roles):
        required = " or ".join(sorted(method.roles))
        return ClientError("forbidden", f"{method.name} requires the role {required}")
    return None


def _with_stored_cause(outcome: Outcome) -> Outcome:
    outcome.has_stored_cause = True
    return outcome


def _run_read_only(guard: Method, context: RunContext, *positional: Any, **keywords: Any) -> None:
    """Run a guard outside a handler, where nothing would apply its changes or effects."""
    guard.function(context, *positional, **keywords)
    reason = f"the guard {guard.name} must not change or send anything"
    if context.effects:
        raise ValueError(reason)
    context.transaction.refuse_changes(reason)


def _refusing_login(outcome: Outcome) -> Outcome:
    """The outcome of a callback that decides about a login, with the error for the client."""
    refusal = outcome.error
    if refusal is not None and refusal.error == "refused":
        outcome.error = ClientError(
            "unauthorized", refusal.reason, code=refusal.code, retry_after_ms=refusal.retry_after_ms
        )
    return outcome
