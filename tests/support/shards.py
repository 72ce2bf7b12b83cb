"""Several groups in one process; messages between them are delivered at once."""

from __future__ import annotations

import random
from itertools import count
from typing import Any

from connserver.cluster.messages import OutputKind, RequestKind
from connserver.cluster.messages.updates import message_for
from connserver.protocol.ids import even_groups, named_id
from connserver.protocol.model import pack
from partition.declared.plugin_table import PluginTable
from partition.features.dispatcher import Dispatcher
from partition.features.sessions.eras import NO_ERA
from partition.group import Group
from partition.objects.groups import known_groups
from partition.objects.store import Store

MAX_AGE_S = 86_400.0
"""After this time without a login sessions end."""


def as_gateway(kind: int, body: Any, connection: int) -> bytes:
    """The body of an item. Logins and resumes get what the gateway adds for the next resume."""
    if kind in (RequestKind.LOGIN, RequestKind.RESUME):
        body = {"next": f"secret{connection}", **body}
    return pack(body) if body else b""


class Shards:
    """`groups` groups and one gateway (boot 1); every turn commits at once."""

    def __init__(self, plugins: PluginTable, groups: int = 2) -> None:
        self.eras: dict[int, int] = {}
        """By group, the era in which its next worker starts."""
        self.groups = groups
        self.begun = self.ranges = even_groups(groups)
        """The groups with which it began, and those that it has."""
        self.plugins = plugins
        self.now = 1000.0
        self.incidents: list[str] = []
        self.secrets = count(1)
        self.members = [self._group(number, Store()) for number in range(groups)]
        self.home: dict[int, int] = {}
        self.sequences: dict[int, int] = {}
        self.received: dict[int, list[tuple[OutputKind, int, dict[str, Any]]]] = {}
        self.lost_groups: set[int] = set()

    def _group(self, number: int, store: Store) -> Group:
        dispatcher = Dispatcher(
            store,
            self.plugins,
            random=random.Random(number),
            on_incident=lambda incident, text: self.incidents.append(text),
        )
        group = Group(
            group=number,
            groups=known_groups(store, self.begun),
            store=store,
            dispatcher=dispatcher,
            secret=lambda: f"secret{next(self.secrets)}",
            resume_window_s=120.0,
            session_max_age_s=MAX_AGE_S,
            open_rooms=True,
            background=lambda work, caller: None,
        )
        group.set_time(self.now)
        group.load(era=self.eras.get(number, NO_ERA))
        return group

    def reload(self, number: int) -> None:
        """Crash a group's worker and start it again from the stored state."""
        store = Store()
        store.load(list(self.members[number].store.images()))
        self.members[number] = self._group(number, store)
        for group in range(self.groups):
            for target, outbox_message, body in self.members[group].outbox.unconfirmed():
                self._outbox_message(group, target, outbox_message, body)
        self.settle()

    def login(self, connection: int, user: str) -> dict[str, Any]:
        """Log in a user at a connection; returns the reply."""
        self.home[connection] = self.ranges.of(named_id("user", user))
        body = {"user": user, "roles": [], "encoding": 3, "message": {"msg": "login", "id": 0}}
        return self.send(connection, RequestKind.LOGIN, body)[-1]

    def call(self, connection: int, msg: str, **fields: Any) -> dict[str, Any]:
        """Send one request; returns its reply."""
        replies = self.send(connection, RequestKind.CALL, {"msg": msg, **fields})
        return replies[-1]

    def send(self, connection: int, kind: RequestKind, body: Any, sequence: int = 0) -> list[dict[str, Any]]:
        """Send one item; returns its replies."""
        if not sequence:
            sequence = self.sequences[connection] = self.sequences.get(connection, 0) + 1
        group = self.members[self.home[connection]]
        group.request(1, connection, kind, sequence, as_gateway(kind, body, connection), self.now)
        self.settle()
        got = self.received.get(connection, [])
        return [message for kind_, answer, message in got if kind_ == OutputKind.REPLY and answer == sequence]

    def events(self, connection: int) -> list[dict[str, Any]]:
        """Remove and return the events that a connection has received."""
        got = self.received.get(connection, [])
        self.received[connection] = []
        return [message for kind, _, message in got if kind != OutputKind.REPLY]

    def advance(self, seconds: float) -> None:
        """Let time pass in steps of 50 ms."""
        for _ in range(round(seconds / 0.05)):
            self.now += 0.05
            for group in self.members:
                group.tick(self.now)
            self.settle()

    def settle(self) -> None:
        """Deliver messages between the groups and to the gateway until there are none."""
        moved = True
        while moved:
            moved = False
            for number, group in enumerate(self.members):
                turn = group.end_turn()
                for batch in turn.outputs:
                    rows = zip(batch.targets, batch.kinds, batch.answers, batch.bodies, strict=True)
                    for targets, kind, answer, body in rows:
                        for connection in targets:
                            self.received.setdefault(connection, []).append(
                                (
                                    OutputKind(kind),
                                    answer,
                                    dict(message_for(batch.gateway, connection, kind, body)),
                                )
                            )
                for target, outbox_message, body in turn.outbox_messages:
                    moved = self._outbox_message(number, target, outbox_message, body) or moved
                for source, upto in turn.confirmations:
                    self.members[source].outbox_acked(number, upto)
                    moved = True
        for group in self.members:
            group.check_invariants()

    def _outbox_message(self, source: int, target: int, number: int, body: bytes) -> bool:
        if target in self.lost_groups:
            return False
        self.members[target].outbox_message(source, number, body, self.now)
        return True
