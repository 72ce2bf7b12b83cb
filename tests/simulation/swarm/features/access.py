"""Bans, roles, passwords, devices and erasures are as last acknowledged, whatever has been restored."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf

from connserver.admin.players import moderation, privacy, users
from connserver.auth.player_keys import player_of
from connserver.errors import ClusterError, NotFound, Retryable
from tests.simulation.swarm.failures import Failure, require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.players import spread_keys
from tests.simulation.swarm.restores.customers import ROLES, Customer
from tests.simulation.swarm.restores.facts import Attempt, Fact, acknowledge
from tests.simulation.swarm.restores.visits import Visit
from tests.simulation.swarm.stored import Fields, Stored

LABELS = ("gus", "hal", "ida", "joy")
REGULARS = 2
"""These customers register before the first step. Many backups lack the others."""
KNOCK_INTERVAL_S = 0.15
MAX_KNOCKS = 60
ERASURE_POLLS = 40


def _device_key(label: str) -> str:
    return f"key-{label:_<43}"


class Access(Feature):
    """One thing at a time happens to a customer, so the order of the decisions is known."""

    def __init__(self, run) -> None:
        super().__init__(run)
        self.customers = [*map(Customer, LABELS, spread_keys(len(LABELS), first=10_000))]
        self._busy: set[Customer] = set()
        self._guesses = 0

    def inherit(self, former: Access) -> None:
        self.customers = former.customers
        self._guesses = former._guesses
        for customer in self.customers:
            self.world.after(0, partial(self.run.scripts.start, partial(self._keep_knocking, customer)))

    def prepare(self) -> None:
        for customer in self.customers[:REGULARS]:
            self._set_password(customer, "the first of many")
            self._add_device(customer, _device_key(customer.label))

    @action(3, blocks=True)
    def play(self, turn: Turn) -> None:
        with self._alone(turn.pick(self.customers)) as customer, self.visit(customer) as visit:
            visit.call("trades.forge", key=turn.key, dice=turn.dice)
            customer.traces[turn.key] = self.world.unix_time

    @action(4, blocks=True)
    def ban(self, turn: Turn) -> None:
        with self._alone(turn.pick(self.customers[1:3])) as customer:
            is_banned = True in customer.is_banned.possible() and turn.pick((True, True, False))
            command = moderation.unban_user if is_banned else moderation.ban_user
            with self._changing(customer.is_banned, not is_banned):
                command(self.admin, customer.name)

    @action(6, blocks=True)
    def change_role(self, turn: Turn) -> None:
        with self._alone(turn.pick(self.customers[::2])) as customer:
            role = turn.pick(ROLES)
            has_role = True in customer.roles[role].possible()
            change = {"remove" if has_role else "add": [role]}
            with self._changing(customer.roles[role], not has_role):
                users.change_roles(self.admin, customer.name, **change)

    @action(4, blocks=True)
    def set_password(self, turn: Turn) -> None:
        with self._alone(turn.pick(self.customers)) as customer:
            self._set_password(customer, f"nine herons and {turn.key}")

    @action(2, blocks=True)
    def add_device(self, turn: Turn) -> None:
        with self._alone(turn.pick(self.customers)) as customer:
            self._add_device(customer, _device_key(turn.key))

    @action(1.2, blocks=True)
    def erase(self, turn: Turn) -> None:
        """A ban outlasts this, and the first device can return as a new player with the same name."""
        with self._alone(turn.pick(self.customers)) as customer:
            self.run.scripts.wait(lambda: not self.run.stored().all("cs.replay"), 1, every_s=0.05)
            users.require_user(self.admin, customer.name)
            erasure = Attempt()
            customer.erasures.append(erasure)
            revoked = [fact.attempt(False) for fact in (*customer.roles.values(), *customer.devices.values())]
            revoked.append(customer.password.attempt(""))
            privacy.erase_user(self.admin, customer.name, timeout_s=0)
            self._await_erasure(customer)
            acknowledge(self.world, erasure, *revoked)

    @contextmanager
    def visit(self, customer: Customer) -> Iterator[Visit]:
        with Visit(self.run, customer.label) as visit:
            reply = visit.call("login", user=customer.name, token=customer.key)
            customer.sessions[customer.key] = reply["resume"]
            yield visit

    @contextmanager
    def _alone(self, customer: Customer) -> Iterator[Customer]:
        self.run.scripts.wait(lambda: customer not in self._busy, inf, every_s=0.01)
        self._busy.add(customer)
        try:
            yield customer
        finally:
            self._busy.remove(customer)

    @contextmanager
    def _changing(self, fact: Fact, value: object) -> Iterator[None]:
        attempt = fact.attempt(value)
        try:
            yield
        except NotFound, Retryable:
            fact.attempts.pop()
            raise
        acknowledge(self.world, attempt)

    def _known_password(self, customer: Customer) -> str:
        password, *others = customer.password.possible()
        if others:
            raise ClusterError(f"{customer.label} does not know which password counts")
        return password

    def _set_password(self, customer: Customer, new: str) -> None:
        old = self._known_password(customer)
        with self.visit(customer) as visit, self._changing(customer.password, new):
            signed_out = [device.attempt(False) for device in customer.devices.values()]
            if old:
                visit.call("account.change", old=old, new=new)
            else:
                visit.call("account.register", name=customer.label, password=new)
            acknowledge(self.world, *signed_out)

    def _add_device(self, customer: Customer, key: str) -> None:
        if not (password := self._known_password(customer)):
            return
        with self._changing(customer.devices.setdefault(key, Fact(False)), True):
            if self._enter(customer, key, password)["status"]:
                raise ClusterError("the device is not admitted")
        self._check_device(customer, key)

    def _enter(self, customer: Customer, key: str, password: str) -> Fields:
        with Visit(self.run, customer.label) as visit:
            visit.call("login", user=player_of(key), token=key)
            return visit.ask("account.enter", name=customer.label, password=password, switch=True)

    def _await_erasure(self, customer: Customer) -> None:
        for _ in range(ERASURE_POLLS):
            with suppress(ClusterError):
                erasure = privacy.find_erasure(self.admin, customer.name)
                if erasure is None or erasure.phase == "history":
                    return
            self.run.scripts.sleep(0.05)
        raise ClusterError("the erasure takes long")

    # --- oracles ---

    def _keep_knocking(self, customer: Customer) -> None:
        """Try what is forbidden from the first moment of a restored cluster, until it gives its verdict."""
        while True:
            self.run.scripts.sleep(KNOCK_INTERVAL_S)
            with suppress(ClusterError), self._alone(customer):
                for key in self._forbidden_devices(customer):
                    self._check_device(customer, key)
                return

    def _forbidden_devices(self, customer: Customer) -> list[str]:
        if customer.is_banned.possible() == {True}:
            return [customer.key, *customer.devices]
        return [key for key, fact in customer.devices.items() if fact.possible() == {False}]

    def _check_device(self, customer: Customer, key: str) -> Fields:
        """Try to resume and to log in, and return the reply to the login."""
        is_forbidden = key in self._forbidden_devices(customer)
        known = customer.label, key, f"banned {customer.is_banned}", f"admitted {customer.devices.get(key)}"
        if is_forbidden and key in customer.sessions:
            with suppress(ClusterError), Visit(self.run, customer.label) as visit:
                reply = visit.ask("session.resume", resume=customer.sessions[key], n=0, rooms=[])
                require(reply["status"], "access is regained with a session", *known)
        with Visit(self.run, customer.label) as visit:
            reply = visit.ask("login", user=customer.name, token=key)
        if not reply["status"]:
            require(not is_forbidden, "access is regained with a login", *known)
            customer.sessions[key] = reply["resume"]
        self.world.coverage["forbidden_logins"] += is_forbidden
        return reply

    def check(self, stored: Stored) -> None:
        if not self.run.life:
            return
        for customer in self.customers:
            self._check_erasures(customer, stored)
            self._insist(self._check_roles, customer)
            self._insist(self._check_devices, customer)
            self._insist(self._check_password, customer)

    def _insist(self, check: Callable[[Customer], None], customer: Customer) -> None:
        """Repeat a check until it gets verdicts. A gateway turns clients away for a while after an outage."""
        for _ in range(MAX_KNOCKS):
            with suppress(ClusterError), self._alone(customer):
                check(customer)
                return
            self.run.scripts.sleep(KNOCK_INTERVAL_S)
        raise Failure("a customer gets no verdict", customer.label)

    def _check_erasures(self, customer: Customer, stored: Stored) -> None:
        tickets = stored.by_id("player").get(customer.oid, {}).get("tickets", ())
        erased = [key for key, time in customer.traces.items() if customer.is_erased_after(time)]
        require(set(erased).isdisjoint(tickets), "an erased player is back", customer.label, erased, tickets)

    def _check_roles(self, customer: Customer) -> None:
        granted = users.change_roles(self.admin, customer.name).roles
        for role, fact in customer.roles.items():
            if role in granted:
                require(True in fact.possible(), "access is regained with a role", customer.label, role, fact)
            elif not customer.may_be_erased_after(inf):
                require(False in fact.possible(), "a role is lost", customer.label, role, fact)

    def _check_devices(self, customer: Customer) -> None:
        for key, fact in {customer.key: Fact(True), **customer.devices}.items():
            reply = self._check_device(customer, key)
            if fact.possible() == {True} and customer.is_banned.possible() == {False}:
                require(not reply["status"], "a device is locked out", customer.label, key, reply)

    def _check_password(self, customer: Customer) -> None:
        """An account has one password, so it is enough that the right one works."""
        fact = customer.password
        possible = fact.possible()
        if len(possible) == 1 and "" not in possible:
            reply = self._guess(customer, *possible)
            require(reply.get("code") != "wrong", "a password is lost", customer.label, fact)
            return
        for password in sorted({attempt.value for attempt in fact.attempts} - possible - {""}):
            reply = self._guess(customer, password)
            require(reply["status"], "access is regained with a password", customer.label, password, fact)

    def _guess(self, customer: Customer, password: str) -> Fields:
        self._guesses += 1
        return self._enter(customer, _device_key(f"guess{self._guesses}"), password)
