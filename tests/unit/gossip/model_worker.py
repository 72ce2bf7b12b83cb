"""A model of a worker, without objects. It checks that entries arrive without gaps, and grants after them."""

from __future__ import annotations

from typing import Any

from connserver.cluster.messages import (
    NO_STATE,
    STALE_GRANT,
    Attach,
    BarrierPassed,
    Committed,
    Deliver,
    Drained,
    Rebase,
    Refused,
    Role,
    Submit,
)

SILENCE_S = 1.0
"""After this time without a Role it sends a question."""


class ModelWorker:
    """One process. `receive`, `tick` and `submit` return the messages that it sends."""

    def __init__(self, group: int, pid: int, endpoint: str, now: float, *, loaded: bool = True) -> None:
        self.group, self.pid, self.endpoint = group, pid, endpoint
        self.identity = b"worker:%d:%d" % (group, pid)
        self.loaded = loaded
        self.attempt, self.era, self.applied = 1, 1, 0
        self.gossip = self.grant = 0
        self.ended = ""
        """Why a new process must replace it, or ""."""
        self.entries: dict[int, bytes] = {}
        """The committed payloads, by op."""
        self.pending: dict[int, bytes] = {}
        self.barriers: list[int] = []
        self._received_at = now
        self._last_attach = self._attach()

    # --- messages that it sends --------------------------------------------------------------------

    def hello(self) -> Attach:
        """Its first message."""
        return self._last_attach if self.loaded else self._log_request()

    def load(self) -> Attach:
        """It has loaded its state."""
        self.loaded = True
        self._last_attach = self._attach()
        return self._last_attach

    def submit(self, *payloads: bytes) -> Submit:
        """Execute something under its grant."""
        assert self.grant and not self.ended
        first = self.head + 1
        self.pending.update(enumerate(payloads, first))
        return Submit(self.group, self.grant, first, list(payloads))

    def tick(self, now: float) -> list[Any]:
        """Send a question if no Role has arrived for a while."""
        if self.ended or now - self._received_at < SILENCE_S:
            return []
        self._received_at = now
        return [self._log_request()]

    @property
    def head(self) -> int:
        """The last op it has applied or executed."""
        return max(self.pending, default=self.applied)

    # --- messages that it receives -----------------------------------------------------------------

    def receive(self, message: Any, now: float) -> list[Any]:
        """Returns its answers."""
        if self.ended:
            return []
        match message:
            case Role():
                self._received_at = now
                return self._role(message)
            case Deliver():
                self._deliver(message)
            case Committed(grant, op) if grant == self.grant:
                for done in [one for one in self.pending if one <= op]:
                    self.entries[done] = self.pending.pop(done)
                self.applied = op
            case Refused(grant, _, reason, _) if grant == self.grant and reason == STALE_GRANT:
                return self._attach_again()
            case BarrierPassed(grant, token) if grant == self.grant:
                self.barriers.append(token)
            case Rebase(_, era, op) if era != self.era or self.applied < op:
                self.ended = f"its state is older than op {op} of era {era}"
        return []

    def _role(self, role: Role) -> list[Any]:
        known, self.gossip = self.gossip, role.gossip
        if known not in (0, role.gossip):
            return self._attach_again()
        if self.grant and role.grant != self.grant:
            return self._attach_again()
        if role.grant and not self.grant:
            assert role.commit == self.applied, "granted before all of it was applied"
            assert role.attached and not self.pending
            self.grant = role.grant
        if role.grant and role.role == "draining" and not self.pending:
            return [Drained(self.group, self.grant)]
        return [self._last_attach] if self.loaded and not role.attached else []

    def _deliver(self, message: Deliver) -> None:
        assert not self.grant and message.era == self.era
        assert message.first_op <= self.applied + 1, "a gap"
        for op, payload in enumerate(message.payloads, message.first_op):
            assert self.entries.get(op, payload) == payload, "another entry for an op it has"
            if op > self.applied:
                self.entries[op] = payload
                self.applied = op

    def _attach_again(self) -> list[Any]:
        self.grant = 0
        if self.pending:
            self.ended = "it executed what may not have been committed"
            return []
        self.attempt += 1
        self._last_attach = self._attach()
        return [self._last_attach] if self.loaded else []

    def _attach(self) -> Attach:
        return Attach(self.group, self.pid, self.endpoint, self.attempt, self.era, self.applied, self.applied)

    def _log_request(self) -> Attach:
        return Attach(self.group, self.pid, self.endpoint, 0, 0, NO_STATE, 0)
