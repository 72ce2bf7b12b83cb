"""Known bugs of read leases (rule 12)."""

from __future__ import annotations

from typing import Any

from gossip.consensus import leases
from gossip.consensus.leases import Beats, LeasePromise
from gossip.consensus.replica import Replica
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaState
from tests.simulation.mutation_table import Patch, mutation
from tests.simulation.workers import Worker
from tests.simulation.world import World


@mutation("answers_break_promises", "the worker of a new primary answers before the last one's lease is over")
def _() -> list[Patch]:
    return [(ReplicaState, "old_leases_until", property(lambda self: float("-inf")))]


@mutation("always_early", "a worker executes early though its log has what was executed early before")
def _() -> list[Patch]:
    return [(ReplicaState, "may_execute_early", property(lambda self: True))]


@mutation("only_own_promises", "a new primary waits for the end of its own promise only")
def _() -> list[Patch]:
    return [(ReplicaState, "old_leases_until", property(lambda self: self.lease_promise.until))]


@mutation("handoff_ends_all_promises", "a primary that leaves its view ends promises to earlier ones, too")
def _() -> list[Patch]:
    original = LeasePromise.end

    def end(self: Any) -> None:
        original(self)
        self._earlier = float("-inf")

    return [(LeasePromise, "end", end)]


@mutation("repeats_promise_nothing", "an acknowledgement that is repeated without its replica is no promise")
def _() -> list[Patch]:
    original = Replica.note_alive

    def note_alive(self: Any, sender: str, message: Any, at: float, acked_at: float = 0.0) -> None:
        original(self, sender, message, at)

    return [(Replica, "note_alive", note_alive)]


@mutation("restart_frees", "a replica that restarts has forgotten its promise and keeps none")
def _() -> list[Patch]:
    original = ReplicaState.__init__

    def begin(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self.lease_promise = LeasePromise()

    return [(ReplicaState, "__init__", begin)]


@mutation("handoff_keeps_the_lease", "a primary that leaves its view does not end the lease of its worker")
def _() -> list[Patch]:
    original = ReplicaHost.take_leases

    def take_leases(self: Any) -> Any:
        return {group: lease for group, lease in original(self).items() if lease.grant}

    return [(ReplicaHost, "take_leases", take_leases)]


@mutation("lease_from_the_answer", "a lease is counted from the arrival of the answer")
def _() -> list[Patch]:
    original = ReplicaHost.receive

    def receive(self: Any, sender: str, generation: int, messages: Any, now: float, *rest: Any) -> None:
        self._beats.arrival = now
        original(self, sender, generation, messages, now, *rest)

    return [
        (ReplicaHost, "receive", receive),
        (Beats, "sent_at", lambda self, number: self.arrival if number else float("-inf")),
    ]


@mutation("beats_begin_anew", "the numbers of heartbeats begin at one in each process")
def _() -> list[Patch]:
    return [(leases, "GENERATION_SHIFT", 0)]


@mutation("clock_before_executing", "a worker looks at the clock before it executes")
def _() -> list[Patch]:
    original = Worker.has_lease

    def has_lease(self: Any) -> bool:
        before = getattr(self, "looked", False)
        self.looked = original(self)
        return bool(before)

    return [(Worker, "has_lease", has_lease)]


@mutation("clock_that_sleeps", "leases use a clock that stands still while the machine is suspended")
def _() -> list[Patch]:
    return [(World, "boot_clock", World.clock)]
