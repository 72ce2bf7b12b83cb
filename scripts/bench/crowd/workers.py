"""The primaries of all groups, without sockets and on a simulated clock. Runs on trees since 0.7.0."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

from any_release import Turn, assemble
from realm.offline import GATEWAYS, STEP_S, Replicas

from connserver import Plugin
from connserver.cluster.messages import OutboxBatch, OutputKind, RequestKind, Requests
from connserver.protocol.ids import even_groups, named_id
from connserver.protocol.model import pack, unpack

T = TypeVar("T")


class Workers:
    """Requests wait for the next `step`, and fail the benchmark if they are refused.

    `cpu_ms` has each primary's CPU time, `counts` what they have sent, and `replies` each user's last one.
    """

    def __init__(self, plugin: Plugin, groups: int, folder: Path) -> None:
        self.cpu_ms = [0.0] * groups
        self.counts: defaultdict[str, float] = defaultdict(float)
        self.replies: dict[str, Any] = {}
        self._now = 1.8e9
        self._groups = even_groups(groups)
        self._numbers = count(1)
        self._connections: dict[str, int] = {}
        self._users: dict[int, str] = {}
        self._queued: defaultdict[tuple[int, int], list[tuple[int, int, int, bytes]]] = defaultdict(list)
        plugins = assemble([plugin])
        self._replicas = [
            Replicas(each, self._groups, plugins, folder, lambda: self._now) for each in range(groups)
        ]
        self.step()

    def reset(self) -> None:
        """Forget what has been measured."""
        self.cpu_ms = [0.0] * len(self.cpu_ms)
        self.counts.clear()

    def login(self, user: str) -> None:
        """Log in on a new connection."""
        connection = self._connections[user] = next(self._numbers)
        self._users[connection] = user
        login = pack({"user": user, "message": {"msg": "login"}, "next": "secret", "address": "127.0.0.1"})
        self._request(user, named_id("user", user), RequestKind.LOGIN, login)

    def call(self, user: str, msg: str, /, **fields: Any) -> None:
        """Call a method."""
        self.replies.pop(user, None)
        body = pack({"msg": msg, "id": next(self._numbers), **fields})
        self._request(user, named_id("user", user), RequestKind.CALL, body)

    def input(self, user: str, room: str, number: int, call: str) -> None:
        """Send an input. `call` has its method and arguments as JSON."""
        self._request(user, named_id("room", room), RequestKind.INPUT, f'["{room}",{number},{call}]'.encode())

    def _request(self, user: str, receiver: int, kind: RequestKind, body: bytes) -> None:
        connection = self._connections[user]
        gateway = GATEWAYS[connection % len(GATEWAYS)]
        self._queued[self._groups.of(receiver), gateway].append(
            (connection, int(kind), next(self._numbers), body)
        )

    def step(self, seconds: float = STEP_S) -> None:
        """Let time pass, and run the requests and all that follows from them."""
        self._now += seconds
        for (group, gateway), rows in self._queued.items():
            requests = Requests(0, 0, 0, *map(list, zip(*rows, strict=True)))
            self._run_slices(group, self._replicas[group].intake.requests(gateway, requests, bool))
        self._queued.clear()
        while sum(map(self._work, range(len(self._replicas)))):
            pass

    def _work(self, group: int) -> bool:
        """Run one iteration of a worker, and return whether it may have caused further work."""
        replicas = self._replicas[group]
        intake = replicas.intake
        if intake.queue.windows.in_flight:
            intake.queue.unblock()
        if has_queued := replicas.has_queued:
            self._timed(group, intake.run_queued, bool)
        if replicas.group.scheduler.ticks.next_due() <= self._now:
            self._timed(group, intake.tick)
        if not (replicas.group.turn.has_changes or replicas.group.is_turn_awaited()):
            return has_queued
        turn, entry = self._timed(group, replicas.end_turn)
        self.counts["Log, kB"] += len(entry) / 1000
        self._send_to_clients(turn)
        self._send_to_groups(group, turn)
        return has_queued or not turn.empty

    def _send_to_clients(self, turn: Turn) -> None:
        for batch in turn.outputs:
            for connections, kind, body in zip(batch.targets, batch.kinds, batch.bodies, strict=True):
                self.counts["Messages for clients"] += len(connections)
                if kind == OutputKind.REPLY:
                    reply = self.replies[self._users[connections[0]]] = unpack(body)
                    assert not reply["status"], reply

    def _send_to_groups(self, source: int, turn: Turn) -> None:
        for sender, upto in turn.confirmations:
            self._timed(sender, self._replicas[sender].group.outbox_acked, source, upto)
        by_target = defaultdict(list)
        for target, *row in turn.outbox_messages:
            by_target[target].append(row)
        for target, rows in by_target.items():
            batch = OutboxBatch(0, 0, 0, source, *map(list, zip(*rows, strict=True)))
            self._run_slices(target, self._replicas[target].intake.outbox_messages(batch, bool))

    def _run_slices(self, group: int, run_slice: Callable[[], bool]) -> None:
        while not self._timed(group, run_slice):
            pass

    def _timed(self, group: int, work: Callable[..., T], *arguments: Any) -> T:
        began = time.thread_time()
        result = work(*arguments)
        self.cpu_ms[group] += (time.thread_time() - began) * 1000
        return result
