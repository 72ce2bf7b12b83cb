"""The random orders of `bank_game`'s customers without their I/O, and the checks of their history.

Ledgers only grow, so the length that an order has read names the write that it saw, as in Jepsen's
list-append test. A serial order exists if these dependencies and the order in real time form no cycle.
"""

import shutil
from collections import Counter, defaultdict
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import accumulate, pairwise
from math import inf
from pathlib import Path

from connserver.limits import STALLED_LOAN_S

PURSE = 100
KINDS = ("player", "vault", "hero", "mule", "hall")
USERS = ("ann", "bob", "cat", "dan")
"""Each has four accounts, so the hall can just borrow them all."""
TOTAL = PURSE * (4 * len(USERS) + 1)
REPORTED_BY_EVENT = ("bank.post", "bank.timer")


def write_game(folder, revision):
    """Write a revision of the game into a folder, and return that."""
    shutil.copytree(Path(__file__).with_name("bank_game"), folder, dirs_exist_ok=True)
    main = folder / "main.py"
    main.write_text(main.read_text().replace("REVISION = 1", f"REVISION = {revision}"))
    return folder


@dataclass
class Order:
    """One operation. `accounts` begins with `me`, and `result` has either `seen` or an error."""

    key: str
    user: str
    action: str
    accounts: list[str]
    method: str
    fields: dict
    began: float
    reads_all: bool
    ended: float = inf
    result: dict | None = None


class History:
    """Makes up orders, and records their results. `owned` has each user's account of each kind."""

    def __init__(self, random, clock, owned, hall):
        self.orders = {}
        self.open = {}
        self.inputs = set()
        self.full_reads = 0
        self.injected_errors = ()
        """The errors with which orders may fail, because the test makes handlers fail."""
        self.loot_chance = 0.02
        self._random, self._clock, self.owned, self.hall = random, clock, owned, hall
        self._kinds = {oid: kind for accounts in owned.values() for kind, oid in accounts.items()}
        """The accounts that can be borrowed, as far as the customers know."""
        self._hot = random.sample([*self._kinds], random.choice((0, 3, 6)))

    def next_input(self):
        """Return the method and arguments of an avatar's input."""
        method = self._random.choice(("realm.input", "realm.jump", "realm.jump", "avatar.walk"))
        if method == "realm.input":
            self.inputs.add(key := f"input{len(self.inputs)}")
            return method, {"key": key}
        return method, {axis: self._random.uniform(23, 41) for axis in "xy" if method == "avatar.walk"}

    def next_order(self, user):
        random, kinds = self._random, self._kinds
        if random.random() < 0.08:
            return self.read_all(user)
        popular = [oid for oid in self._hot if oid in kinds and random.random() < 0.9] or [*kinds]
        way = random.choice(("bank", "realm", "hall", "bank.call", "bank.post", "bank.post", "bank.timer"))
        me = {"bank": self.owned[user]["player"], "realm": self.owned[user]["hero"], "hall": self.hall}.get(
            way
        )
        if way == "bank.timer":  # without mules, whose removal would leave the order without a result
            lasting = [oid for oid in kinds if kinds[oid] != "mule"]
            me, *others = random.sample(lasting, random.choice((1, 1, 2, 3)))
            return self.begin(user, way, "write", me, others)
        me = me or random.choice(popular)
        mules = [oid for oid in kinds if kinds[oid] == "mule" and oid != me]
        if len(mules) > 1 and random.random() < self.loot_chance:
            return self.begin(user, way, "loot", me, [random.choice(mules)])
        others = random.sample(popular, min(len(popular), random.randint(0, 3)))
        action = random.choice(("write", "write", "write", "write", "read", "refuse"))
        return self.begin(user, way, action, me, [oid for oid in others if oid != me])

    def read_all(self, user):
        return self.begin(
            user, "hall", "read", self.hall, self._random.sample([*self._kinds], len(self._kinds))
        )

    def begin(self, user, way, action, me, others):
        key = f"{user}-order-{len(self.orders):08}"  # long, so that ledgers are soon written back as slices
        method = way if "." in way else f"{way}.{'borrow' if others else 'alone'}"
        fields = {"key": key, "action": action}
        fields |= {"others": others} if others or "." in way else {}
        fields |= {"target": me} if "." in way else {"room": way} if way != "bank" else {}
        reads_all = len(others) == len(self._kinds)
        order = Order(key, user, action, [me, *others], method, fields, self._clock(), reads_all)
        self.orders[key] = self.open[key] = order
        return order

    def on_reply(self, key, reply):
        if "error" in reply or self.orders[key].method not in REPORTED_BY_EVENT:
            self.on_result(key, reply)

    def on_result(self, key, result):
        assert key in self.open, f"once: {key} has a second result"
        order = self.open.pop(key)
        order.ended, order.result = self._clock(), result
        if "seen" in result and order.reads_all:
            self.full_reads += 1
            total = sum(balance for _, balance in result["seen"].values())
            assert total == TOTAL, f"sum: {key} has read a total of {total}"
        if "seen" in result and order.action == "loot":
            assert self._kinds.pop(order.accounts[1], None), f"once: {key} has looted a removed mule"

    def counts(self):
        """Return the numbers of orders by their outcome."""
        counts = Counter({"full reads": self.full_reads})
        for order in self.orders.values():
            committed = "transactions" if order.accounts[1:] else "single-object orders"
            counts[order.result.get("code") or order.result.get("error") or committed] += 1
            counts["removed entities"] += order.action == "loot" and "seen" in order.result
        return counts

    def check(self, accounts):
        """Compare the history with the final fields of all accounts, given by their IDs."""
        assert not self.open, f"live: no result for {[*self.open.values()]}"
        ledgers = audit(accounts)
        written = {(key, oid) for oid, ledger in ledgers.items() for key in ledger if key not in self.inputs}
        succeeded = [order for order in self.orders.values() if "seen" in order.result]
        expected = {
            (order.key, oid) for order in succeeded if order.action != "read" for oid in order.accounts
        }
        assert written == expected, f"once: lost {expected - written}, unacknowledged {written - expected}"
        looted_at = {order.accounts[1]: order.began for order in succeeded if order.action == "loot"}
        for order in self.orders.values():
            if order.result.get("error") == "not_found":
                assert any(looted_at.get(oid, inf) <= order.ended for oid in order.accounts), (
                    f"error: {order}"
                )
            elif "seen" not in order.result and order.result.get("error") not in self.injected_errors:
                behind_parked_call = ("backlog",) if self.injected_errors else ()
                codes = ("bank.refused", "busy", *behind_parked_call)
                assert order.result.get("code") in codes, f"error: {order}"
        _check_serial_order(succeeded, ledgers)


def audit(accounts):
    """Assert that a snapshot has only whole orders, each once. Returns each account's amounts by key."""
    lines = {oid: fields["ledger"] for oid, fields in accounts.items()}
    for fields in accounts.values():
        assert lines.keys().isdisjoint(fields["estates"]), "once: a looted mule exists"
        lines |= fields["estates"]
    assert len(lines) * PURSE == TOTAL, f"sum: there are {len(lines)} accounts"
    ledgers, sums = {}, defaultdict(int)
    for oid, entries in lines.items():
        ledger = ledgers[oid] = {key: int(amount) for key, amount in map(str.split, entries)}
        assert len(ledger) == len(entries), f"once: {oid} has an order twice"
        balance = accounts[oid]["gold"] + accounts[oid]["savings"] if oid in accounts else 0
        assert balance == PURSE + sum(ledger.values()), f"sum: the balance of {oid} differs from its ledger"
        for key, amount in ledger.items():
            sums[key] += amount
    assert not any(sums.values()), f"sum: torn orders {[key for key in sums if sums[key]]}"
    return ledgers


def _check_serial_order(orders, ledgers):
    graph = TopologicalSorter()
    writers = {oid: [*ledger] for oid, ledger in ledgers.items()}
    balances = {oid: [*accumulate(ledger.values(), initial=PURSE)] for oid, ledger in ledgers.items()}
    times = sorted({(order.began, 0) for order in orders} | {(order.ended, 1) for order in orders})
    for chain in (times, *writers.values()):
        for earlier, later in pairwise(chain):
            graph.add(later, earlier)
    awaited = {}  # by user, the last transaction for which its session's later calls have waited
    for order in orders:
        graph.add(order.key, (order.began, 0), *awaited.get(order.user, ()))
        if order.method.endswith(".borrow") and order.ended - order.began < STALLED_LOAN_S:
            awaited[order.user] = [order.key]
        graph.add((order.ended, 1), order.key)
        for oid, (length, balance) in order.result["seen"].items():
            assert balances[oid][length : length + 1] == [balance], f"serial: {order.key} has misread {oid}"
            graph.add(order.key, *writers[oid][max(0, length - 1) : length])
            for overwriter in {*writers[oid][length : length + 1]} - {order.key}:
                graph.add(overwriter, order.key)
    try:
        graph.prepare()
    except CycleError as error:
        cycle = [key for key in error.args[1] if isinstance(key, str)]
        raise AssertionError(f"serial: no order explains {cycle}") from None
