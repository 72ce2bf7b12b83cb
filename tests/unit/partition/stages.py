"""A dispatcher with one plugin, for tests of callbacks."""

from __future__ import annotations

import random
from typing import Any

from connserver.cluster.messages import Image
from connserver.plugin import Plugin, Result
from connserver.protocol.ids import Groups, named_id, object_id, partition_of
from partition.features.core import Core
from partition.features.dispatcher import Dispatcher, Observer
from partition.features.host import NO_HOST
from partition.features.sessions.auth.access import call_user_method
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.invocation import stored_call
from partition.loading.assembly import assemble
from partition.messages.callers import Caller
from partition.objects.store import Store
from partition.objects.transaction import Transaction

ANN = named_id("user", "ann")
HERE = partition_of(ANN)
ELSEWHERE = object_id((HERE + 1) % 65_536, 1 << 21)


def caller(name: str = "ann", *roles: str, session: int = 7) -> Caller:
    return Caller(user=named_id("user", name), session=session, name=name, roles=frozenset(roles))


class Stage:
    """A dispatcher over `plugins`, in which "ann" has logged in."""

    def __init__(
        self, *plugins: Plugin, store: Store | None = None, clock: Any = lambda: 0.0, memory: Any = None
    ) -> None:
        self.store = store or Store()
        self.incidents: list[str] = []
        self.slow: list[tuple[str, float]] = []
        self.logged: list[tuple[str, str, str, dict[str, Any]]] = []
        self.run = Dispatcher(
            self.store,
            assemble(plugins),
            random=random.Random(1),
            on_incident=lambda number, text: self.incidents.append(text),
            clock=clock,
            observer=Observer(
                on_slow=lambda method, milliseconds: self.slow.append((method.name, milliseconds)),
                on_log=lambda *line: self.logged.append(line),
            ),
            memory=memory,
        )
        self._core = Core(
            0,
            Groups((0,)),
            self.store,
            self.run,
            NO_HOST,
            resume_window_s=60,
            session_max_age_s=60,
            history=None,
        )
        opened = self.run.open_user(ANN, "ann")
        assert opened.error is None, opened

    def call(
        self, method: str, fields: dict[str, Any] | None = None, now: float = 1.0, **more: Any
    ) -> Outcome:
        """A client's call on ann."""
        self._core.turn.now = now
        outcome = call_user_method(
            self._core.outcomes, method, fields or {}, more.get("caller") or caller(), now
        )
        self.store.check_invariants()
        return outcome

    def internal(self, method: str, me: int = ANN, result: Result | None = None, **arguments: Any) -> Outcome:
        """A plugin's call."""
        outcome = self.run.attempt(
            stored_call(self.run.plugins, policies.CALL, method, me, caller(), arguments, result=result), 1.0
        )
        self.store.check_invariants()
        return outcome

    def ok(self, method: str, **fields: Any) -> Outcome:
        """A client's call that must succeed."""
        outcome = self.call(method, fields)
        assert outcome.error is None, (outcome.error, self.incidents)
        return outcome

    def fields(self, oid: int = ANN) -> dict[str, Any]:
        """All fields in memory."""
        live = self.store.live(oid)
        assert live is not None
        return dict(live.__dict__)

    def stored(self, oid: int = ANN) -> dict[str, Any]:
        """The stored fields as the next primary reads them."""
        image = self.store.image(oid)
        assert image is not None
        fresh = Store()
        fresh.bind(self.run.plugins.kinds)
        fresh.load([Image(image.oid, image.kind, image.schema, image.data)])
        live = fresh.live(oid)
        assert live is not None
        return dict(live.__dict__)


def begin(stage):
    """Begin a transaction, and return it with Ann's object."""
    transaction = Transaction(stage.store, stage.run.plugins.kinds, HERE)
    return transaction, transaction.get(ANN)


def commit(stage, handler):
    """Run a function on Ann's object as one transaction, and return the new images."""
    transaction, player = begin(stage)
    handler(player)
    return transaction.finish()
