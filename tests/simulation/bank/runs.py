"""Customers keep `bank_game` busy while its groups fail, and every commit is audited as a snapshot."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import msgpack

from connserver.cluster.messages import OutputKind, RequestKind
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.model import pack
from partition.archive.in_flight import KINDS as IN_FLIGHT_KINDS
from partition.loading.loader import load_plugins
from partition.objects.tracking.edits import unpack
from partition.testing.faults import HandlerFaults
from tests.failures.bank_history import KINDS, TOTAL, USERS, History, write_game
from tests.failures.border_crowd import Carrier
from tests.simulation.bank.groups import MAX_GROUPS, STEP_S, Cluster
from tests.support.overlays import overlaid_images

MAX_WAIT_S = 4.0
"""An order that takes longer, not counting the time before the last fault has ended, is starving."""
INPUT_HZ = 4
FAULT_HZ = 3
STALL_HZ = 4
REVISIONS = 3
SNAPSHOT_KINDS = {*KINDS, *IN_FLIGHT_KINDS}


@cache
def game(revision):
    with TemporaryDirectory() as folder:
        return load_plugins([write_game(Path(folder), revision)])


class Customer:
    """A client and its part of the gateway, which repeats unanswered requests at a new worker."""

    def __init__(self, run, user):
        self.user, self.oid = user, named_id("user", user)
        self.carrier = Carrier(None, (), self._send_input)
        self.unanswered, self.replies = {}, {}
        self._run, self._cluster, self._connection = run, run.cluster, len(run.cluster.clients) + 1
        self._token, self._last_event, self._last_id = "", 0, 0
        run.cluster.clients[self._connection] = self

    def ask(self, msg, **fields):
        self._last_id = number = self._last_id + 1
        self.unanswered[number] = {"msg": msg, "id": number, **fields}
        self._send(RequestKind.CALL, number + 1, self.unanswered[number])
        return number

    def call(self, msg, **fields):
        number = self.ask(msg, **fields)
        self._run.until(lambda: number in self.replies, msg)
        assert self.replies[number]["status"] == 0, self.replies[number]
        return self.replies[number]

    def place(self, order):
        self.ask(order.method, **order.fields)

    def rebind(self):
        if self._token:
            body = {"resume": self._token, "rebind": True, "encoding": 3, "n": self._last_event}
            self._send(RequestKind.RESUME, 0, body)
        else:
            body = {"user": self.user, "roles": [], "encoding": 3, "message": {"msg": "login"}, "next": "n"}
            self._send(RequestKind.LOGIN, 1, body)
        for number, message in self.unanswered.items():
            self._send(RequestKind.CALL, number + 1, message)

    def _send(self, kind, sequence, body):
        self._cluster.request(self.oid, self._connection, kind, sequence, pack(body))

    def _send_input(self, frame):
        zone = named_id("room", frame[0])
        self._cluster.request(zone, self._connection, RequestKind.INPUT, 0, msgpack.packb([*frame, 0.0]))

    def receive(self, kind, message):
        assert kind != OutputKind.CLOSE, message
        if kind == OutputKind.BOUND:
            self._token = message["resume"]
        elif kind == OutputKind.REPLY and (request := self.unanswered.pop(message.get("id"), None)):
            self.replies[message["id"]] = message
            if request.get("key"):
                self._run.history.on_reply(request["key"], message)
        elif message["msg"] == "room.shared" and message["room"].startswith("realm"):
            self.carrier.receive(message)
        elif message["msg"] == "bank.done" and message["n"] > self._last_event:
            self._last_event = message["n"]
            self._run.history.on_result(message["key"], message["result"])


class Run:
    """A bank whose accounts have been opened. `counts` says how much has happened."""

    def __init__(self, seed, groups):
        self.cluster = cluster = Cluster(seed, game(1), groups)
        self.random, self.counts = cluster.random, cluster.counts
        self.customers = [Customer(self, user) for user in USERS]
        owned = {}
        for customer in self.customers:
            customer.ask("room.join", room="realm")
            customer.call("room.join", room="hall")
            owned[customer.user] = customer.call("bank.open")["accounts"]
        (hall,) = customer.call("hall.alone", room="hall", key="", action="read")["seen"]
        self.history = History(self.random, lambda: cluster.now, owned, hall)
        self._healed_at = 0.0
        self.counts.clear()
        cluster.on_commit = self._check_snapshot

    def until(self, is_done, what):
        deadline = max(self.cluster.now, *(each.starts_at for each in self.cluster.replicas)) + MAX_WAIT_S
        while not is_done():
            assert self.cluster.now < deadline, f"live: still waiting for {what}"
            self.cluster.step()

    def play(self, seconds, orders, *, faults=False):
        """Keep this many orders open. A slow one is not counted, so the load does not make way for it."""
        cluster, history = self.cluster, self.history
        spare = 4 if cluster.handler_faults is None else 20  # parked orders stay open
        for _ in range(round(seconds / STEP_S)):
            customer = self.random.choice(self.customers)
            recent = sum(cluster.now - order.began < MAX_WAIT_S / 4 for order in history.open.values())
            if recent < orders and len(history.open) < orders + spare:
                customer.place(history.next_order(customer.user))
            if self.random.random() < INPUT_HZ * len(USERS) * STEP_S:
                customer.carrier.input(*history.next_input())
            if faults and self.random.random() < FAULT_HZ * STEP_S:
                self._inject_fault()
            if faults and self.random.random() < STALL_HZ * STEP_S:
                cluster.stall_stream(*self.random.choices(cluster.replicas, k=2), 0.2)
            cluster.step()
            if cluster.handler_faults is not None:
                self._healed_at = max(self._healed_at, cluster.now)
            elif oldest := next(iter(history.open.values()), None):
                assert cluster.now - max(oldest.began, self._healed_at) < MAX_WAIT_S, (
                    f"live: {oldest} starves"
                )

    def _inject_fault(self):
        cluster, dice = self.cluster, self.random.random()
        replica = self.random.choice(cluster.replicas)
        if dice < 0.55:
            cluster.crash(replica, self.random.choice((0, 0, 0.2)))
        elif dice < 0.65:
            cluster.delay_s = self.random.choice((0.0, 0.01, 0.1))
        elif dice < 0.8 and len(cluster.replicas) < MAX_GROUPS:
            cluster.splitting = cluster.splitting or replica
        else:
            self._reload(self.random.sample(cluster.replicas, (len(cluster.replicas) + 1) // 2))
        self._healed_at = max(self._healed_at, replica.starts_at, cluster.now)

    def _reload(self, replicas):
        """Give some groups the revision after the oldest one in use."""
        in_use = [each.plugins for each in self.cluster.replicas]
        oldest = next(
            revision for revision in range(1, REVISIONS + 1) if any(game(revision) is p for p in in_use)
        )
        for replica in replicas:
            self.cluster.reload(replica, game(min(oldest + 1, REVISIONS)))

    def play_through_outage(self, orders):
        """Keep a group down until its loans have stalled, and then place more orders."""
        self.counts["long outages"] += 1
        self.cluster.crash(self.random.choice(self.cluster.replicas), STALLED_LOAN_S + 1)
        self._healed_at = self.cluster.now + STALLED_LOAN_S + 1
        self.play(STALLED_LOAN_S + 0.5, orders)
        self.play(1, orders + 8, faults=True)

    def heal(self):
        self.cluster.delay_s, self._healed_at = 0.01, max(self._healed_at, self.cluster.now)
        self._reload(self.cluster.replicas)

    def snapshot(self):
        """Return the fields of each account as the SQL views would show them."""
        images = [image for replica in self.cluster.replicas for image in replica.committed.values()]
        shown = overlaid_images([each for each in images if each.kind in SNAPSHOT_KINDS], self.cluster.ranges)
        rows = [(image.oid, unpack(image.data)) for image in shown if image.kind in KINDS]
        return [(fields.get("entity_id") or format_oid(oid), fields) for oid, fields in rows]

    def _check_snapshot(self):
        self.counts["snapshots"] += 1
        total = sum(fields["gold"] + fields["savings"] for _, fields in self.snapshot())
        assert total == TOTAL, f"sum: a snapshot has a total of {total}"

    def finish(self):
        """Wait for the open orders, check everything, and return the counts."""
        history, replicas = self.history, self.cluster.replicas
        self.until(lambda: not history.open, history.open.values())
        self.until(
            lambda: (
                all(
                    each.worker and not (each.worker.loans.locks or len(each.worker.retries))
                    for each in replicas
                )
                and not any(each.has("cs.loan", "cs.waiting", "cs.call", "cs.timer") for each in replicas)
            ),
            "the end of all loans, waiters, calls and timers",
        )
        for replica in replicas:
            replica.worker.check_invariants()
        history.check(dict(self.snapshot()))
        return self.counts + history.counts()


def run_with_faults(seed, seconds=3.0):
    run = Run(seed, groups=1 + seed % 3)
    orders = run.random.choice((6, 12, 20))
    run.play(seconds, orders, faults=True)
    if seed % 4 == 0:
        run.play_through_outage(orders)
    run.heal()
    return run.finish()


def run_with_failing_handlers(seed, seconds=4.0):
    """Let handlers time out and raise. Two of three seeds have the other faults too."""
    run = Run(seed, groups=1 + seed % 4)
    timeouts, errors = run.random.choice(((0.1, 0.05), (0.3, 0.0), (0.0, 0.3), (0.3, 0.2)))
    run.cluster.handler_faults = HandlerFaults(timeouts, errors, seed)
    run.history.injected_errors = "timeout", "plugin_error"
    run.play(seconds, 12, faults=seed % 3 > 0)
    if seed % 3:
        run.heal()
    run.cluster.end_handler_faults()
    return run.finish()


def run_under_load(seed):
    """Run without faults for much longer than an order may take. None may be turned away."""
    run = Run(seed, groups=1 + seed % 4)
    run.play(2 * MAX_WAIT_S, 20)
    counts = run.finish()
    assert not counts["busy"], "live: orders were refused although all groups were up"
    return counts


def run_burst(seed, crash_at=None):
    """Run a few orders at once, while avatars jump. For `crash_at`, see `Cluster`."""
    run = Run(seed, groups=3)
    run.cluster.crash_at, run.history.loot_chance = crash_at, 0.15
    run.customers[0].place(run.history.read_all(USERS[0]))
    for customer in run.customers * 2:
        customer.place(run.history.next_order(customer.user))
        customer.carrier.input(*run.history.next_input())
        run.cluster.step()
    return run.finish()


@cache
def find_eventful_burst():
    """Return the seed and the number of commits of a burst in which lent entities move and are removed."""
    for seed in range(200):
        counts = run_burst(seed)
        if counts["handovers during loans"] and counts["removed entities"] and counts["full reads"]:
            return seed, counts["commits"]
    raise AssertionError("no burst is eventful")


def run_past_own_write_back(seed):
    """Let a transaction return to an object ahead of its own write-back, which random runs rarely do."""
    run = Run(seed, groups=MAX_GROUPS)
    cluster, customer, owned = run.cluster, run.customers[0], run.history.owned
    accounts = [each[kind] for each in owned.values() for kind in ("player", "vault")]
    home = {oid: cluster.replicas[cluster.ranges.of(parse_oid(oid))] for oid in accounts}
    me = owned[customer.user]["player"]
    x, y, z = sorted({home[oid]: oid for oid in accounts if home[oid] is not home[me]}.values())[:3]

    def wait(seconds, *stalls):
        for source, target, stall_s in stalls:
            cluster.stall_stream(home[source], home[target], stall_s)
        for _ in range(round(seconds / STEP_S)):
            cluster.step()

    # The third order gives way to the first at z. With z in hand, it then gives way to the second at y.
    wait(0, (me, y, 0.2), (z, me, 0.3), (y, me, 0.6))
    for others in ([z], [y], [x, y, z]):
        customer.place(run.history.begin(customer.user, "bank.post", "write", me, others))
        wait(0.03)
    wait(0.15)
    wait(0.25, (y, z, 0.6))
    wait(0, (z, me, 0.6))
    return run.finish()
