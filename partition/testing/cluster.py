"""The partition groups of a `TestWorld`, with simple fakes for what connects them in a real cluster.

`Cluster` stands in for the log. `gateway`, `network` and `background` fake the gateway, the streams between
groups and the background threads. A worker can crash after any commit, and is replaced by one that loads only
the committed objects from their stored form.

Invariant: nothing is in flight between two statements of a test, except inside the actions of an `Overlap`
and towards held groups.
"""

from __future__ import annotations

import logging
import random
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any

import msgpack

from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.cluster.messages import Image, OutputBatch, RequestKind
from connserver.errors import PluginLoadError
from connserver.limits import Limits
from connserver.protocol.hello import read_build
from connserver.protocol.ids import Groups, even_groups, local_of, named_id, parse_oid
from connserver.protocol.model import Message, Value
from connserver.protocol.names import composed
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher, Observer
from partition.features.ledger.merging import Merge
from partition.features.sessions.auth.login_handlers import refuses_build
from partition.features.sessions.eras import StoredEra, reserved_ids
from partition.group import Group
from partition.kernel.crash_guard import NoCrashGuard
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.methods import Method
from partition.kernel.stops import STOPS_LOCAL
from partition.kernel.turn import Turn
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.objects.groups import known_groups
from partition.objects.store import Store
from partition.testing.background import BackgroundRunner
from partition.testing.client import Client
from partition.testing.deployment import Deployment
from partition.testing.faults import HandlerFaults, InjectedIncidents
from partition.testing.gateway import LOGIN, FakeGateway
from partition.testing.invariants import TrackingStore
from partition.testing.network import ACKS, Network, Stream
from partition.testing.overlap import Overlap
from partition.testing.steps import Causes, PluginEnvironment, RecordingDispatcher, Step
from partition.testing.updates import Update, warn_of_notes
from partition.versions.compatibility.fixed_options import FixedOptions, remember_options
from partition.versions.impact.detached_worlds import remember_detached_worlds

MAX_TURNS = 10_000
"""The limit on turns after one event. Exceeding it means that plugins call each other endlessly."""

TICK_S = 0.05

REPLY_TIMEOUT_S = 60.0
"""How long an overlapping action waits for a reply, on the fake clock."""


@dataclass(frozen=True, slots=True)
class Crash:
    """A planned worker crash, right after the commit for which `at` is true. If `gateway`, it crashes too."""

    at: Callable[[Step], bool]
    gateway: bool


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The complete state of a test cluster, to which `Cluster.restore` returns."""

    plugins: Deployment | PluginTable
    now: float
    starts: int
    secrets: int
    fakes: list[dict[str, Any]]
    gateway: int
    connections: int
    steps: int
    randoms: list[tuple[random.Random, tuple[Any, ...]]]
    groups: Groups
    images: list[list[Image]]
    transients: list[list[tuple[int, dict[str, Any]]]]
    clients: list[tuple[Client, dict[str, Any]]]


class Cluster:
    """The groups, their clients and the time.

    `steps`: all commits; `crashed`: the one after which a worker crashed last.
    """

    def __init__(
        self,
        plugins: Deployment | PluginTable,
        partitions: int,
        seed: int,
        now: float,
        *,
        open_rooms: bool | None = None,
        check_logins: bool = True,
        delay_s: float = 0.0,
    ) -> None:
        self.environment = PluginEnvironment()
        self._deployment: Deployment | None = None
        self.plugins: PluginTable
        self._deploy(plugins)
        self.limits = Limits()
        self.now = now
        self.steps: list[Step] = []
        self.crash: Crash | None = None
        self.crashed: Step | None = None
        self.faults: HandlerFaults | None = None
        self.incidents: dict[str, str] = {}
        self.logged: list[tuple[str, str, dict[str, Any]]] = []
        self.gateway = FakeGateway(self)
        self.background = BackgroundRunner(self)
        self.network = Network(seed, delay_s)
        self.overlap: Overlap | None = None
        self.seed = seed
        self._rooms_with_inputs: dict[str, None] = {}
        """The names of the rooms to which clients have sent inputs since the last call."""
        self._injected = InjectedIncidents()
        self._fixed: FixedOptions = {}
        self._declarations = b""
        self._open_rooms = open_rooms
        self._check_logins = check_logins
        self._has_checkpoints = True
        self._level: int = KNOWN
        self._starts = 0
        """The number of workers started so far, which gives each a different random seed."""
        self._secrets = 0
        self._causes = [Causes.none() for _ in range(partitions)]
        self._initial_ranges = self._ranges = even_groups(partitions)
        self.groups: list[Group] = []
        for number in range(partitions):
            self.groups.append(self._start(number, TrackingStore()))
        if self.plugins.all_states:
            self.settle()  # runs their `on_start`

    def _deploy(self, plugins: Deployment | PluginTable) -> None:
        if isinstance(plugins, Deployment):
            self._deployment = plugins
            self.environment.running = plugins.running
            self.plugins = plugins.table
        else:
            self._deployment = None
            self.plugins = plugins

    def deployed(self) -> Deployment | PluginTable:
        """What new workers load. A test of the server may have assigned a table to `plugins`."""
        if self._deployment and self._deployment.table is self.plugins:
            return self._deployment
        return self.plugins

    def _lose_globals(self) -> None:
        """Give the workers that start next the globals of a new process."""
        if isinstance(deployed := self.deployed(), Deployment):
            self.plugins = deployed.fresh_table()

    def set_level(self, level: int) -> None:
        """Set the feature level of all groups, to test what happens during a rolling upgrade.

        A level below `OLDEST` is raised to it, as when a cluster starts with the data of an old release.
        """
        self._level = max(level, OLDEST)
        for group in self.groups:
            group.set_level(self._level)

    def _start(self, number: int, store: TrackingStore) -> Group:
        self._starts += 1
        self.environment.packages[number] = self._deployment.packages if self._deployment else ()
        self._causes[number] = Causes.none()
        dispatcher = RecordingDispatcher(
            self._causes[number],
            self.environment,
            number,
            store,
            self.plugins,
            random=random.Random(f"{self.seed} {number} {self._starts}"),
            on_incident=self._on_incident,
            on_return=self._on_return,
            observer=Observer(
                incident_prefix=f"t{self._starts}",
                on_log=lambda level, plugin, text, facts: self.logged.append((level, text, facts)),
                warn=warnings.warn,
            ),
        )
        dispatcher.level = self._level
        group = Group(
            group=number,
            groups=known_groups(store, self._initial_ranges),
            store=store,
            dispatcher=dispatcher,
            secret=self._secret,
            resume_window_s=120,
            background=partial(self.background.start, number),
            open_rooms=self._open_rooms,
        )
        group.room_services.downtime.has_checkpoints = self._has_checkpoints
        group.set_time(self.now)
        group.load()
        group.room_services.downtime.gateway_connected(self.gateway.boot)
        group.worlds.gateway_connected(self.gateway.boot)
        group.room_services.downtime.resume()
        return group

    @property
    def logs_in_by_plugin(self) -> bool:
        """Whether a plugin's handler decides about logins and their roles."""
        return self._check_logins and self.plugins.login is not None

    def _secret(self) -> str:
        self._secrets += 1
        return f"secret{self._secrets}"

    # --- objects ---

    def group_of(self, oid: int | str) -> int:
        """The number of the group that has an object."""
        number = parse_oid(oid) if isinstance(oid, str) else oid
        return self._ranges.of(number)

    def store(self, oid: int) -> Store:
        """The store of the group that has an object."""
        return self.groups[self.group_of(oid)].store

    # --- clients and operators ---

    def login(
        self, user: str, roles: list[str], proof: Message | None = None, address: str = ""
    ) -> tuple[Client, Message]:
        """Log a user in on a new connection; returns the client and the reply."""
        connection = self.gateway.new_connection()
        client = self.gateway.clients[connection] = Client(self, user, roles, connection)
        client.proof = dict(proof or {})
        client.address = address
        client.build = read_build(client.proof.get("build"))
        if refuses_build(self.plugins.login):
            client.proof.pop("build", None)
        client.unanswered[LOGIN] = {"msg": "login", "id": LOGIN}
        self.gateway.send_unanswered(client)
        self.settle()
        self.wait(lambda: LOGIN in client.replies)
        return client, client.replies.pop(LOGIN)

    def ask(self, client: Client, number: int, *, waits: bool = True) -> None:
        """Send an unanswered request of a client, and execute everything that follows from it."""
        message = client.unanswered[number]
        if not client.connected:
            return
        self.gateway.send(client, RequestKind.CALL, number + 1, message, str(message["msg"]))
        self.settle()
        if waits:
            self.wait(lambda: number in client.replies or not client.connected)
        rooms, self._rooms_with_inputs = self._rooms_with_inputs, {}
        for room in rooms:  # after a call, a test sees the results of inputs without advancing the clock
            self.groups[self.group_of(named_id("room", room))].input_runs.flush(room)
        if rooms:
            self.settle()

    def send_input(self, client: Client, frame: list[Value]) -> None:
        """Send a client's input to the group of its room."""
        self._rooms_with_inputs[composed(str(frame[0]))] = None
        self.gateway.queue_input(client, frame)
        self.settle()

    def drop(self, client: Client) -> None:
        """Break the connection of a client."""
        client.connected = False
        self.gateway.send(client, RequestKind.GONE, 0, None, "connection lost")
        self.settle()

    def resume(self, client: Client) -> None:
        """Resume a client's session on a new connection, and repeat its unanswered requests."""
        self.gateway.resume(client)
        self.settle()

    def request(
        self, group: int, connection: int, kind: RequestKind, sequence: int, data: bytes, cause: str
    ) -> None:
        """Send a request from the gateway to a group. `cause`: its name for `Step.causes`."""
        self._causes[group].others.append(cause)
        self.groups[group].request(self.gateway.boot, connection, kind, sequence, data, self.now)

    def write(
        self, oid: int, change: Callable[[Dispatcher], Outcome], caller: Caller = SYSTEM_CALLER
    ) -> Outcome:
        """Execute an operator's change; ClientError if it is refused."""
        number = self.group_of(oid)
        outcome = change(self.groups[number].dispatcher)
        if outcome.error is not None:
            raise outcome.error
        self._causes[number].others.append("operator")
        self.groups[number].apply(outcome, self.now, caller)
        self.settle()
        return outcome

    def advance(self, seconds: float) -> None:
        """Advance the clock, and execute what falls due."""
        until = self.now + seconds
        if self.overlap is not None:
            self.overlap.wait(lambda: False, until)
            return
        with self.environment.running():  # compares the globals once, and not for every tick
            with self._without_checkpoints():
                while self.now < until - 1e-9:
                    self.step_clock(until)
                    self._deliver_until(self.now)
            self._deliver_until(inf)
            for group in self.groups:
                group.stops.record_time()  # or a crash would take idle time for a stop, and delay expiries
            if any(group.turn.has_changes for group in self.groups):
                self._run_turns()

    @contextmanager
    def _without_checkpoints(self) -> Iterator[None]:
        """Record the time of rooms with deadlines at the end, and not every second.

        A worker crashes only after a commit, which has the time too.
        """
        self._set_checkpoints(False)
        try:
            yield
        finally:
            self._set_checkpoints(True)
        overdue = [group for group in self.groups if group.room_services.downtime.next_due() <= self.now]
        if overdue:
            self.tick()
        for group in overdue:
            group.room_services.downtime.record_time()  # the tick's time slice may not have reached it

    def _set_checkpoints(self, has_checkpoints: bool) -> None:
        self._has_checkpoints = has_checkpoints
        for group in self.groups:
            group.room_services.downtime.has_checkpoints = has_checkpoints

    def wait(self, is_ready: Callable[[], bool]) -> bool:
        """In an overlapping action, let the others run until a condition holds. Otherwise do nothing.

        Returns whether it has waited without timing out.
        """
        if self.overlap is None:
            return False
        until = self.now + REPLY_TIMEOUT_S
        self.overlap.wait(is_ready, until)
        return self.now < until

    @property
    def awaits_timers(self) -> bool:
        """Whether a request waits for a timer, and only needs time to pass."""
        queues = (queue for group in self.groups for queue in group.executor.timer_order.queues.values())
        return not self._leaves_in_flight and any(queue.requests for queue in queues)

    def step_clock(self, until: float) -> None:
        """Advance the clock to the next timed work or message, but not beyond `until`, and tick."""
        periods = [every.period_s for every in self.plugins.periodic_tasks.values()]
        periods += [0.5 / world.declared.hz for world in self.plugins.worlds.values()]
        due = min([group.scheduler.ticks.next_due() for group in self.groups])
        earliest = self.now + min([TICK_S, *periods])
        self.now = min(max(earliest, due), until, self.network.next_due())
        self.tick()

    def tick(self) -> None:
        """Execute what is due at the current time, in all groups."""
        for number, group in enumerate(list(self.groups)):
            self._causes[number].others.append("tick")
            group.tick(self.now)
        self._run_turns()

    def use(
        self, deployed: Deployment | PluginTable, *, delete_data: bool = False, allow_harm: bool = False
    ) -> None:
        """Use other plugins; PluginLoadError, and nothing has changed, if a cluster would not go ahead."""
        former = self.deployed()
        running = self.plugins
        plugins = deployed.table if isinstance(deployed, Deployment) else deployed
        self._await_rewrites(plugins)
        is_rollback = isinstance(deployed, Deployment) and deployed.is_rollback
        update = Update(
            self.groups, running, plugins, self._fixed, self._declarations, self.now, is_rollback=is_rollback
        )
        self._deploy(deployed)
        try:
            scanned = update.conclude(delete_data=delete_data, allow_harm=allow_harm)
            warn_of_notes(scanned.findings)
        except PluginLoadError, Warning:
            self._deploy(former)
            raise
        self._fixed = remember_options(self._fixed, running)
        self._declarations = scanned.declarations
        self._fixed = remember_detached_worlds(self._fixed, running, plugins)
        packages = self._deployment.packages if self._deployment else ()
        self.environment.packages = dict.fromkeys(self.environment.packages, packages)
        for group in self.groups:
            group.use(plugins)
        self.settle()

    def _await_rewrites(self, new: PluginTable) -> None:
        """As `plugin reload` does, let a rollback finish before one of its schema numbers is used again."""
        running = self.plugins.kinds.by_name
        shared = running.keys() & new.kinds.by_name.keys()
        rolled_back = [name for name in shared if running[name].undone]
        reuses_schema = any(new.kinds.by_name[name].schema > running[name].schema for name in rolled_back)
        if not reuses_schema:
            return
        for group in self.groups:
            with group.event():
                group.scheduler.rewrites.finish()
        self.settle()

    # --- between the groups ---

    def settle(self) -> None:
        """Commit turns and deliver outputs, outbox messages and background results until nothing is left.

        The clock stands still, so delays only decide the order. An `Overlap` delivers its messages itself.
        """
        self._run_turns()
        if self.overlap is None:
            self._deliver_until(inf)

    def _deliver_until(self, time: float) -> None:
        while self.network.deliver_next(time):
            self._run_turns()

    @property
    def _is_delayed(self) -> bool:
        # A direct delivery must not overtake the messages that an overlap has left in flight.
        return self._leaves_in_flight or self.network.delay_s > 0 or self.network.next_due() < inf

    @property
    def _leaves_in_flight(self) -> bool:
        return self.overlap is not None or bool(self.network.held)

    def _transmit(self, stream: Stream, deliver: Callable[..., None], *arguments: Any) -> None:
        if self._is_delayed:
            self.network.send(stream, self.now, partial(deliver, *arguments))
        else:
            deliver(*arguments)

    def _run_turns(self) -> None:
        active: set[int] = set()
        for _ in range(MAX_TURNS):
            changed = False
            self.gateway.send_inputs()
            for number in range(len(self.groups)):
                self.groups[number].resume_waiters()
                self.groups[number].searches.run(NoCrashGuard(), lambda: True)
                turn = self.groups[number].end_turn()
                if not turn.empty:
                    changed = True
                    active.add(number)
                self._commit(number, turn)
            if self.background.pending:
                changed = True
                for number, work, caller in self.background.take_ready():
                    own_stream = Stream(number, number, object())  # jobs can finish in any order
                    self._transmit(own_stream, self.background.run, number, work, caller)
            if not changed:
                break
        else:
            raise RuntimeError("plugins call each other endlessly")
        for number in active:
            group = self.groups[number]
            assert isinstance(group.store, TrackingStore)
            group.store.check_event(group)

    def _commit(self, number: int, turn: Turn) -> None:
        causes = self._causes[number].take()
        # An idle group's record of the time is no step, or it would shift those that a game's test counts.
        if turn.entry is not None and any(local_of(image.oid) != STOPS_LOCAL for image in turn.entry.images):
            step = Step(len(self.steps) + 1, number, causes)
            self.steps.append(step)
            for start in turn.after_commit:
                start()
            crash = self.crash
            if crash is not None and crash.at(step):
                self.crash = None
                self.crashed = step
                if crash.gateway:
                    self._crash(number, [])
                    self._crash_gateway()
                else:
                    self._crash(number, turn.entry.outputs)
                return
        self.gateway.deliver(turn.outputs)
        self._send_outbox(number, turn.outbox_messages)
        for source, upto in turn.confirmations:
            self._transmit(Stream(number, source, ACKS), self.groups[source].outbox_acked, number, upto)

    def _send_outbox(self, source: int, messages: list[tuple[int, int, bytes]]) -> None:
        for target, number, body in messages:
            self._transmit(Stream(source, target), self._outbox_message, source, target, number, body)

    def _outbox_message(self, source: int, target: int, outbox_message: int, body: bytes) -> None:
        sender, receiver = self.groups[source], self.groups[target]
        if receiver.splitter.refuses(len(sender.router.groups)):
            # The sender has missed a split. It learns the groups, and resends the calls that have not run.
            self.network.close(Stream(source, target))
            recalled = sender.splitter.learn(target, receiver.outbox.cursor(source), receiver.splitter.known)
            if recalled:
                for group in self.groups:
                    group.searches.ask_again()
            elif self._is_delayed:  # it needs another group's acknowledgement first
                self._send_outbox(source, [sent for sent in sender.outbox.unconfirmed() if sent[0] == target])
            return
        self._causes[target].others.append(str(msgpack.unpackb(body, strict_map_key=False)["op"]))
        self.groups[target].outbox_message(source, outbox_message, body, self.now)

    # --- failing handlers ---

    def _on_return(self, method: Method) -> None:
        if self.faults is not None:
            self.faults.strike(method)

    def _on_incident(self, incident: str, text: str) -> None:
        if not self._injected.explain(text):
            self.record_incident(incident, text)

    def record_incident(self, incident: str, text: str) -> None:
        """Add an incident, which makes `TestWorld.check` fail."""
        self.incidents[incident] = text
        # A reply says only `plugin_error`, and pytest prints the log of a test that fails.
        logging.getLogger("connserver.testing").error("incident %s: %s", incident, text)

    def release_parked(self) -> None:
        """Run the work that has failed again, as a deploy does."""
        for group in self.groups:
            with group.event(self.now):
                group.retries.release()
        self.settle()

    # --- crashes ---

    def _crash(self, number: int, outputs: list[OutputBatch]) -> None:
        """Replace a worker by one with the committed state, which sends the committed `outputs`."""
        self.background.worker_crashed(number)
        self._lose_globals()
        self._replace(number, self.groups[number].store.images())
        self.gateway.deliver(outputs)
        self.gateway.worker_crashed(number)
        self._resend()

    def _resend(self) -> None:
        for source, group in enumerate(self.groups):
            self._send_outbox(source, group.outbox.unconfirmed())
            group.searches.ask_again()

    def restart(self, seconds: float) -> None:
        """Stop everything and restart it after `seconds`. Clients resume their sessions."""
        self.now += seconds
        self.gateway.boot += 1
        self.background.pending.clear()
        self._lose_globals()
        for number, group in enumerate(self.groups):
            self._replace(number, list(group.store.images()))
        self.gateway.resume_all()
        if self._leaves_in_flight:
            self._resend()
        self.settle()

    def _replace(self, number: int, images: Any) -> None:
        self.network.disconnect(number)
        store = TrackingStore()
        store.load(Image(image.oid, image.kind, image.schema, image.data) for image in images)
        self.groups[number] = self._start(number, store)

    def _crash_gateway(self) -> None:
        """The clients resume through another gateway; the outputs that the first one had are lost."""
        previous = self.gateway.boot
        self.gateway.boot += 1
        for number, group in enumerate(self.groups):
            self._causes[number].others.append("gateway lost")
            group.gateway_lost(previous, self.now)
            group.room_services.downtime.gateway_connected(self.gateway.boot)
        self.gateway.resume_all()

    # --- splitting a group ---

    def split(self, number: int) -> None:
        """Split a group in two, as a running cluster would."""
        self.settle()
        self._deliver_until(inf)
        first, last = self._ranges.partitions(number)
        self._ranges = Groups((*self._ranges.firsts, (first + last + 1) // 2))
        self.groups[number].splitter.split(self._ranges)
        self._commit(number, self.groups[number].end_turn())
        images = list(self.groups[number].store.images())
        self._causes.append(Causes.none())
        new_group = len(self.groups)
        self.groups.append(self.groups[number])  # a placeholder for `_replace`
        self._lose_globals()
        for half in (number, new_group):
            self._replace(half, [image for image in images if self._ranges.of(image.oid) == half])
        self.gateway.group_split(number, new_group)
        if self.network.held:
            self._resend()
        self.settle()

    # --- checkpoints ---

    def load_backup(self, backup: Checkpoint, leave_out: list[str]) -> None:
        """Do what `cs-cluster restore` does, up to the start of the groups. Time and the fakes go on."""
        stored = {image.oid: image for images in backup.images for image in images}
        present = [image for group in self.groups for image in group.store]
        merge = Merge.of(stored.values(), present, leave_out)
        if merge.unused_selectors:
            raise ValueError(f"{min(merge.unused_selectors)!r} matches nothing that would be applied again")
        stored |= {image.oid: image for image in merge.changes(backup.groups)}
        reserved = reserved_ids([*stored.values(), *present])
        for number, first in enumerate(backup.groups.firsts):
            mark = StoredEra(number, is_restored=True, id_floor=reserved).image(first)
            stored[mark.oid] = mark
        self._deploy(backup.plugins)
        self._lose_globals()
        self.gateway.boot += 1
        self.background.pending.clear()
        for client in self.gateway.clients.values():
            client.connected = False
        for number in self._ranges:
            self.network.disconnect(number)
        self._ranges = backup.groups
        self._causes = [Causes.none() for _ in backup.groups]
        self.groups[:] = [self.groups[0]] * len(backup.groups)  # placeholders for `_replace`
        images = [image for image in stored.values() if image.data is not None]
        for number in backup.groups:
            self._replace(number, [image for image in images if backup.groups.of(image.oid) == number])
            self.groups[number].gateway_lost(backup.gateway, self.now)
        self._resend()
        self.settle()

    def finish_replay(self) -> None:
        """Advance the clock until the ledger of a restore has been applied."""
        while any(group.core.ledger.is_replaying for group in self.groups):
            self.advance(TICK_S)

    def checkpoint(self) -> Checkpoint:
        """A copy of the current state."""
        randoms = [each.random for each in (self.network, self.faults) if each is not None]
        return Checkpoint(
            plugins=self.deployed(),
            now=self.now,
            starts=self._starts,
            secrets=self._secrets,
            fakes=deepcopy([vars(fake) for fake in self.environment.fakes]),
            gateway=self.gateway.boot,
            connections=self.gateway.last_connection,
            steps=len(self.steps),
            randoms=[(each, each.getstate()) for each in randoms],
            groups=self._ranges,
            images=[list(group.store.images()) for group in self.groups],
            transients=[list(group.store.transients()) for group in self.groups],
            clients=[(client, client._checkpoint()) for client in self.gateway.clients.values()],
        )

    def restore(self, checkpoint: Checkpoint) -> None:
        """Return to a checkpoint, with new workers; transient fields have the values that they had."""
        self._deploy(checkpoint.plugins)
        self._lose_globals()
        self.now = checkpoint.now
        self._starts = checkpoint.starts
        self._secrets = checkpoint.secrets
        for fake, attributes in zip(self.environment.fakes, deepcopy(checkpoint.fakes), strict=True):
            fake.__dict__ = attributes
        self.gateway.boot = checkpoint.gateway
        self.gateway.last_connection = checkpoint.connections
        del self.steps[checkpoint.steps :]
        self.crash = self.crashed = None
        self.background.pending.clear()
        for generator, generator_state in checkpoint.randoms:
            generator.setstate(generator_state)
        self._ranges = checkpoint.groups
        del self.groups[len(self._ranges) :]
        for number, images in enumerate(checkpoint.images):
            self._replace(number, images)
            for oid, values in checkpoint.transients[number]:
                self.groups[number].store.restore_transients(oid, deepcopy(values))
                self.groups[number].store.transients_changed(oid, dict.fromkeys(values))
        self.gateway.clients = {}
        for client, state in checkpoint.clients:
            client._restore(state)
            if session := self.groups[client.group].sessions.at(self.gateway.boot, client.connection):
                session.address = client.address
                session.has_address = True
            self.gateway.clients[client.connection] = client
        if self.plugins.worlds:
            for group in self.groups:
                group.worlds.load()  # from the restored positions
                group.router.deliver_local()
            self.settle()  # the zones exchange their ghosts
            del self.steps[checkpoint.steps :]
