"""Supplies the kernel with what it must not import: the plugins and the features.

`Dispatcher` gives each handler the full `ctx`, and holds the `PluginTable` with its rooms, worlds and routes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.feature_levels import KNOWN
from connserver.errors import ClientError
from connserver.limits import STEP_CREDIT_S
from connserver.plugin.context import Topology
from connserver.plugin.results import Result
from connserver.protocol.ids import partition_of
from connserver.protocol.names import new_user_problem
from connserver.world import Avatar
from partition.context.context import RunContext
from partition.context.environment import CallbackEnvironment, Nobody, OnLog, People, States, Zones
from partition.context.return_values import reply_fields_of
from partition.declared.plugin_table import PluginTable
from partition.features.scheduling.task_schedule import TaskSchedule
from partition.features.sessions.auth.rate_limits import MethodRates
from partition.kernel.handlers.direct_writes import commit_change
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.kernel.handlers.effects import Outcome, SetTimer
from partition.kernel.handlers.hang_guard import HangGuard
from partition.kernel.handlers.incidents import Incidents
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.targets import id_taken
from partition.kernel.outcomes import Outcomes
from partition.messages.callers import Caller
from partition.objects.memory import MemoryLimit
from partition.objects.store import Store
from partition.objects.stored_form import DamagedObject
from partition.objects.transaction import Transaction


class Observer(Struct, frozen=True):
    """How a worker watches its handlers. `on_slow` gets the milliseconds, from SLOW_CALLBACK_MS on."""

    incident_prefix: str = "n1"
    on_slow: Callable[[Method, float], None] = lambda method, milliseconds: None
    on_log: OnLog = lambda level, plugin, text, facts: None
    warn: Callable[[str], None] | None = None
    """Tells a developer of a likely mistake. It is None in production, which skips such checks."""
    hang_guard: HangGuard = HangGuard()
    topology: Topology = Topology("n1", {"n1": ()})
    """What `ctx.topology` returns."""


NO_OBSERVER = Observer()


class Dispatcher(BaseDispatcher):
    """Executes the handlers of a group. `on_incident(number, traceback)` is called when a plugin fails."""

    plugins: PluginTable

    def __init__(
        self,
        store: Store,
        plugins: PluginTable,
        *,
        random: Random,
        on_incident: Callable[[str, str], None],
        clock: Callable[[], float] = time.perf_counter,
        observer: Observer = NO_OBSERVER,
        memory: MemoryLimit | None = None,
        on_return: Callable[[Method], None] | None = None,
    ) -> None:
        super().__init__(
            store,
            random=random,
            clock=clock,
            incidents=Incidents(observer.incident_prefix, random.getrandbits(32), on_incident, clock),
            hang_guard=observer.hang_guard,
            memory=memory,
            on_slow=observer.on_slow,
            on_return=on_return,
        )
        self.schedule = TaskSchedule(store)
        self.warn = observer.warn
        self.zones: Zones | None = None
        self._rates = MethodRates()
        self._environment = CallbackEnvironment(
            plugins=plugins,
            random=random,
            on_log=observer.on_log,
            people=Nobody(),
            level=KNOWN,
            topology=observer.topology,
        )
        self.plugins = plugins
        self.use(plugins)

    def use(self, plugins: PluginTable) -> None:
        """Use these plugins from the next call on; PluginLoadError if they cannot read a stored object."""
        plugins.refuse_unreadable(self.store, self.plugins)
        self.plugins = plugins
        self._incidents.clear_failing()
        self._set_environment(plugins=plugins)
        self.store.bind(plugins.kinds)
        self.schedule.use(plugins.periodic_tasks)

    @property
    def level(self) -> int:
        return self._environment.level

    @level.setter
    def level(self, level: int) -> None:
        self._set_environment(level=level)

    def _set_environment(self, **changes: Any) -> None:
        self._environment = replace(self._environment, **changes)
        self._new_context = partial(RunContext, self._environment)

    def serve(
        self,
        people: People,
        zones: Zones,
        states: States,
        is_new_timer: Callable[[SetTimer], bool],
        stopped_s: Callable[[float], float],
    ) -> None:
        """Give callbacks access to the group's sessions, rooms, zones, states, timers and stops."""
        self.zones = zones
        self._is_new_timer = is_new_timer
        self._set_environment(people=people, zones=zones, states=states, stopped_s=stopped_s)

    def refusal(self, method: Method, caller: Caller, now: float) -> ClientError | None:
        """Why a client may not call a method now: a missing role, or its rate limit."""
        if method.roles and (error := missing_role(method, caller)) is not None:
            return error
        if method.rate_hz:
            session = caller.session if method.fast and not method.attribute else 0  # an avatar has one
            credit_s = STEP_CREDIT_S if method.step_hz else 0.0
            if method.name in self.plugins.confirmed_methods:
                credit_s = 1 / method.rate_hz
            error = self._rates.take(
                caller.user, method.name, method.rate_hz, now, fair_to=session, credit_s=credit_s
            )
            if error is not None:
                return error
        return None

    def too_often(self, session: int, method: str, rate_hz: float, now: float) -> ClientError | None:
        """Count a call, and return an error if the session exceeds `rate_hz`."""
        return self._rates.take(session, method, rate_hz, now)

    def returned(self, function: str, result: Result, caller: Caller) -> Outcome:
        """Return the outcome that sends a background function's result to a client."""
        error = result.failure()
        if error is not None or result.value is None:
            return Outcome(error=error)
        try:
            return Outcome(result=reply_fields_of(result.value, caller.http, self.level))
        except ValueError as fault:
            incident = self._incidents.report_unheard(
                f"{function} returned a value that cannot be sent: {fault}"
            )
            return Outcome(error=ClientError("plugin_error", f"{function} failed", incident=incident))

    def open_user(self, oid: int, name: str) -> Outcome:
        """Create the user object if it does not exist. Fails with `conflict` if its ID belongs to another
        name.

        Stored names can have invisible characters. Existing users keep them, but new ones are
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
        kind = self.plugins.kind_of_user()
        transaction = Transaction(self.store, self.plugins.kinds, partition_of(oid))
        outcome = commit_change(transaction, lambda: transaction.create(kind, {}, oid, name))
        return self.record_cause(outcome, caller, "login")

    def public_id(self, oid: int) -> int:
        moved = self.zones.read(oid) if self.zones is not None and self.plugins.interceptor else None
        return oid if moved is None else moved.oid

    def shown_name(self, oid: int) -> str:
        entity = self.zones.read(oid) if self.zones is not None and self.plugins.interceptor else None
        return self.user_name(entity.user.oid if isinstance(entity, Avatar) else oid) or ""


class GroupOutcomes(Outcomes):
    """The kernel's `Outcomes`, through which features also reach the whole table of plugins."""

    dispatcher: Dispatcher

    @property
    def plugins(self) -> PluginTable:
        """The plugins that the next call will use."""
        return self.dispatcher.plugins


def missing_role(method: Method, caller: Caller) -> ClientError | None:
    """The error for a caller who has none of the roles that a method requires."""
    if method.roles and method.roles.isdisjoint(caller.roles):
        required = " or ".join(sorted(method.roles))
        return ClientError("forbidden", f"{method.name} requires the role {required}")
    return None
