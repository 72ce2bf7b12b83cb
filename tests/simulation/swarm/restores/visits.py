"""A client that makes one request at a time on one connection. Only scripts can use it."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from connserver.errors import ClusterError
from tests.simulation.swarm.stored import Fields

if TYPE_CHECKING:
    from tests.simulation.swarm.run import Run

REPLY_TIMEOUT_S = 2.0


class Visit:
    """A context manager. It never logs out, so that backups have its session."""

    def __init__(self, run: Run, label: str) -> None:
        self._run = run
        self._label = label
        self._number = 0
        self._data = b""
        self._replies: list[Fields] = []
        self._is_lost = False
        self._link = run.world.random.choice(run.world.gateways).dial(self._receive, self._on_lost)
        if self._link is None:
            raise ClusterError("the gateway is down")

    def __enter__(self) -> Visit:
        return self

    def __exit__(self, *error: object) -> None:
        self._link.drop()

    def ask(self, msg: str, **fields: Any) -> Fields:
        """Return the reply, which can be a refusal. Raises ClusterError if the outcome is unknown."""
        self._number += 1
        message = {"msg": msg, "id": self._number, **fields}
        self._run.world.note(f"{self._label} > {message}")
        self._link.send(json.dumps(message).encode() + b"\n")
        self._run.scripts.wait(lambda: self._replies or self._is_lost, REPLY_TIMEOUT_S)
        if not self._replies:
            raise ClusterError(f"no reply to {msg}")
        reply = self._replies.pop()
        self._run.world.note(f"{self._label} < {json.dumps(reply)[:160]}")
        if reply.get("code") == "restoring":
            self._run.world.coverage["logins_during_replays"] += 1
        is_verdict = reply.get("error") in ("refused", "unauthorized", "session_expired")
        if reply["status"] and (not is_verdict or reply.get("code") == "gate_failed"):
            raise ClusterError(f"{msg} has failed: {reply}")
        return reply

    def call(self, msg: str, **fields: Any) -> Fields:
        """Like `ask`, but a refusal raises ClusterError too."""
        reply = self.ask(msg, **fields)
        if reply["status"]:
            raise ClusterError(f"{msg} is refused: {reply}")
        return reply

    def _receive(self, data: bytes) -> None:
        *lines, self._data = (self._data + data).replace(b"\0", b"\n").split(b"\n")
        messages = [json.loads(line) for line in lines if line.strip()]
        self._replies += [message for message in messages if "status" in message]

    def _on_lost(self) -> None:
        self._is_lost = True
