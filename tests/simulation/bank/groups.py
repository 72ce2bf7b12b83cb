"""Real groups whose logs, streams and gateway are modelled, which is much faster than a whole cluster.

A turn stays open for a random time, and a crash loses it. Nothing leaves a group before its commit, so the
committed objects of all groups are always a consistent cut.
"""

from collections import Counter, defaultdict, deque
from functools import partial
from random import Random

from msgspec.structs import replace

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages.updates import message_for
from connserver.protocol.ids import Groups, even_groups
from partition.features.dispatcher import Dispatcher
from partition.features.host import NO_HOST
from partition.group import Group
from partition.objects.groups import known_groups
from partition.objects.store import Store
from partition.testing.faults import InjectedIncidents

STEP_S = 0.005
COMMIT_CHANCE = 0.7
DETECTION_S = 0.1
"""How long the routing table still lists a primary that has crashed."""
GATEWAY = 99
"""The gateway's boot, and its number as the source of a stream."""
MAX_GROUPS = 5


class Replica:
    """What outlives the workers of a group. `worker` is None while the group is down."""

    def __init__(self, number, plugins, committed):
        self.number, self.plugins, self.committed = number, plugins, committed
        self.worker = None
        self.stopped_at = self.starts_at = 0.0
        self.cursors = []
        self.inbox = defaultdict(deque)
        """By source, the time and the action of each arrival."""
        self.connected = set()
        """The groups to which its stream has begun."""

    def has(self, *kinds):
        return any(image.kind in kinds for image in self.committed.values())


class Cluster:
    """`clients` are by connection. `crash_at` is the number of a commit, and whether that survives."""

    def __init__(self, seed, plugins, groups):
        self.random = Random(seed)
        self.now = 1e9
        self.delay_s = 0.01
        self.counts = Counter()
        self.clients = {}
        self.crash_at = None
        self.splitting = None
        self.handler_faults = None
        self.on_commit = lambda: None
        self._injected = InjectedIncidents()
        self._first_ranges = self.ranges = even_groups(groups)
        self.replicas = [Replica(number, plugins, {}) for number in range(groups)]

    def step(self):
        self.now += STEP_S
        for replica in self.random.sample(self.replicas, len(self.replicas)):
            if replica.worker is None and replica.starts_at <= self.now:
                self._start(replica)
            if replica.worker is not None:
                self._execute(replica)
                if self.random.random() < COMMIT_CHANCE:
                    self._commit(replica)

    def _start(self, replica):
        store = Store()
        store.load(replica.committed.values())
        dispatcher = Dispatcher(
            store,
            replica.plugins,
            random=Random(self.random.random()),
            on_incident=self._on_incident,
            on_return=self._on_return,
        )
        dispatcher.level = KNOWN
        worker = replica.worker = Group(
            group=replica.number,
            groups=known_groups(store, self._first_ranges),
            store=store,
            dispatcher=dispatcher,
            secret=lambda: f"secret{self.random.getrandbits(32)}",
            resume_window_s=120,
            open_rooms=True,
            host=replace(NO_HOST, stopwatch=self._slice_clock().__next__, unserved_s=self._unserved_s),
            background=_fail,
        )
        worker.loans.hand_over = partial(self._count_handover, worker.loans)
        worker.set_time(self.now)
        worker.load()
        replica.cursors = [*map(worker.outbox.cursor, range(MAX_GROUPS))]
        worker.gateway_connected(GATEWAY)
        worker.room_services.downtime.resume()
        for client in self.clients.values():
            if self.ranges.of(client.oid) == replica.number:
                client.rebind()

    def _unserved_s(self, number):
        replica = self.replicas[number]
        down_s = self.now - replica.stopped_at if replica.worker is None and replica.stopped_at else 0.0
        return down_s - DETECTION_S if down_s > DETECTION_S else None

    def _count_handover(self, loans, body, send):
        self.counts["handovers during loans"] += body in loans.bodies.values()
        type(loans).hand_over(loans, body, send)

    def _slice_clock(self):
        """Yield times at which slices end after a few waiters, so that other events come between them."""
        time = 0.0
        while True:
            yield (time := time + self.random.uniform(0, 0.001))

    def _execute(self, replica):
        worker, is_draining = replica.worker, replica is self.splitting
        worker.set_time(self.now)
        for source, queue in [*replica.inbox.items()]:
            is_paused = is_draining and source not in ("acks", replica.number)
            while queue and queue[0][0] <= self.now and not is_paused:
                queue.popleft()[1](worker)
        if not is_draining and worker.scheduler.ticks.next_due() <= self.now:
            worker.tick(self.now)

    def _commit(self, replica):
        turn, is_last = replica.worker.end_turn(), False
        if turn.entry is not None:
            self.counts["commits"] += 1
            if self.crash_at == (self.counts["commits"], False):
                self.counts["lost turns"] += 1
                self.crash(replica)
                return
            is_last = self.crash_at == (self.counts["commits"], True)
            self._store(replica, turn.entry)
            self.on_commit()
        for batch in turn.entry.outputs if is_last else turn.outputs:
            for targets, kind, body in zip(batch.targets, batch.kinds, batch.bodies, strict=True):
                for connection in targets:
                    self.clients[connection].receive(kind, message_for(GATEWAY, connection, kind, body))
        if is_last:
            self.crash(replica)
            return
        self._send_outbox(replica, turn.outbox_messages)
        for source, upto in turn.confirmations:
            self._send("acks", source, partial(Group.outbox_acked, target=replica.number, upto=upto))
        if replica is self.splitting and replica.worker.outbox.all_confirmed:
            self._split(replica)
        else:
            self._connect(replica)

    def _store(self, replica, entry):
        for image in entry.images:
            replica.committed[image.oid] = image
            if image.data is None:
                del replica.committed[image.oid]
        replica.cursors = [*map(replica.worker.outbox.cursor, range(MAX_GROUPS))]

    # --- streams ---

    def request(self, oid, *item):
        """Send an item of the gateway's stream to the group of an object."""
        self._send(GATEWAY, self.ranges.of(oid), lambda worker: worker.request(GATEWAY, *item, self.now))

    def _send(self, source, target, arrive):
        if (replica := self.replicas[target]).worker is not None:
            replica.inbox[source].append((self.now + self.delay_s * self.random.random() ** 3, arrive))

    def _send_outbox(self, source, messages):
        for target, number, body in messages:
            if target in source.connected:
                self._send(source.number, target, partial(self._deliver, source.number, number, body))

    def _deliver(self, source, number, body, worker):
        worker.outbox_message(source, number, body, self.now)

    def _connect(self, source):
        """Begin the streams of a group that has just committed."""
        sender = source.worker
        for target in self.replicas[: len(sender.router.groups)]:
            if target.number in source.connected or target.worker is None:
                continue
            cursor, splitter = target.cursors[source.number], target.worker.splitter
            if sender.splitter.learn(target.number, cursor, splitter.known):
                return  # the recalled messages must commit first
            if not splitter.refuses(len(sender.router.groups)):
                sender.outbox.synchronize(target.number, cursor)
                source.connected.add(target.number)
                self._send_outbox(source, [m for m in sender.outbox.unconfirmed() if m[0] == target.number])

    # --- faults ---

    def _on_return(self, method):
        if self.handler_faults is not None:
            self.handler_faults.strike(method)

    def _on_incident(self, incident, text):
        assert self._injected.explain(text), f"incident: {text}"
        self.counts["failed handlers"] += 1

    def end_handler_faults(self):
        """Deploy the fix. A group that is down runs its parked work when it starts."""
        self.handler_faults = None
        for worker in filter(None, (replica.worker for replica in self.replicas)):
            self.counts["parked"] += worker.retries.parked
            with worker.event(self.now):
                worker.retries.release()

    def crash(self, replica, down_s=0.0):
        if replica.worker is not None:
            self.counts.update({"crashes": 1, "lost turns": replica.worker.turn.has_changes})
            self._stop(replica)
            replica.starts_at = self.now + down_s

    def stall_stream(self, source, target, seconds):
        target.inbox[source.number].append((self.now + seconds, lambda worker: None))

    def _stop(self, replica):
        replica.worker, replica.stopped_at = None, self.now
        replica.inbox.clear()
        replica.connected.clear()
        for other in self.replicas:
            other.connected.discard(replica.number)
            other.inbox.pop(replica.number, None)

    def _split(self, replica):
        first, last = self.ranges.partitions(replica.number)
        self.ranges, self.splitting = Groups((*self.ranges.firsts, (first + last + 1) // 2)), None
        replica.worker.splitter.split(self.ranges)
        self._store(replica, replica.worker.end_turn().entry)
        self._stop(replica)
        moved = [oid for oid in replica.committed if self.ranges.of(oid) != replica.number]
        images = {oid: replica.committed.pop(oid) for oid in moved}
        self.replicas.append(Replica(len(self.replicas), replica.plugins, images))
        self.counts.update({"splits": 1, "splits during loans": self.replicas[-1].has("cs.loan")})

    def reload(self, replica, plugins):
        self.counts["reloads during loans"] += replica.has("cs.loan") and plugins is not replica.plugins
        replica.plugins = plugins
        if replica.worker is not None:
            replica.worker.use(plugins)


def _fail(*details):
    raise AssertionError(f"incident: {details}")
