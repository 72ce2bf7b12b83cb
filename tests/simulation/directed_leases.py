"""Directed traces of read leases, rule 12 (see `directed`)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from connserver.cluster.messages import BarrierPassed, Committed
from connserver.protocol.ids import GroupId
from gossip.consensus.leases import LEASE_S, NO_LEASE, PROMISE_S
from gossip.consensus.replica_state import ReplicaTiming
from tests.simulation.cloning import built_once
from tests.simulation.directed_worlds import serving, steady_world
from tests.simulation.machines import Node
from tests.simulation.stage import GROUP, Stage
from tests.simulation.workers import Reply, Request
from tests.simulation.world import World

LEASED = ReplicaTiming(heartbeat_ms=60, suspicion_ms=180, read_leases=True, tail_entries=4, tick_ms=2)
MAX_MS = 1_000


@built_once
def leased() -> Stage:
    """A group under n1, whose worker has a lease."""
    stage = Stage(LEASED)
    stage.form()
    for name in ("n1", "n2", "n3"):
        stage.attach(name)
    stage.run(200)
    until_a_heartbeat(stage)
    assert has_lease(stage, "n1")
    return stage


def until_a_heartbeat(stage: Stage) -> None:
    """Run until n1 has the replies to a heartbeat that it has just sent, when its lease is longest."""
    while stage.sets["n1"].due - stage.now < 0.055:
        stage.run(LEASED.tick_ms)


def has_lease(stage: Stage, name: str) -> bool:
    """Whether the worker on this node may answer reads by itself."""
    return stage.now < stage.leases.get(name, NO_LEASE).until


def wait_for_a_successor(stage: Stage) -> str:
    """Run until the worker of n2 or n3 has executed something and may answer; n1 must have no lease then."""
    for _ in range(MAX_MS // LEASED.tick_ms):
        stage.run(LEASED.tick_ms)
        for name in ("n2", "n3"):
            if name not in stage.sets or not stage.grant(name):
                continue
            if stage.replica(name).log.head_view < stage.replica(name).view:
                stage.submit(name, f"by {name}")
                stage.barrier(name, 1)
            stage.deliver()
            confirmations = stage.effects_of(name, Committed) + stage.effects_of(name, BarrierPassed)
            if confirmations or has_lease(stage, name):
                assert not has_lease(stage, "n1"), "there is another primary, and n1 still answers reads"
                return name
    raise AssertionError("no successor")


def declare_dead_while_alive(stage: Stage) -> None:
    """Make n2 and n3 find that n1 refuses connections, although it is alive and merely receives nothing."""
    stage.isolate("n1")
    for name in ("n2", "n3"):
        stage.sets[name].peer_down("n1", stage.now)
        stage._perform(name)


def answers_wait_for_the_promises() -> None:
    """The next worker executes immediately, but learns of no commit until the lease promises expire."""
    stage = leased()
    declare_dead_while_alive(stage)
    began = stage.now
    while not stage.grant("n2"):
        stage.run(LEASED.tick_ms)
    assert has_lease(stage, "n1"), "the grant has waited, too"
    assert wait_for_a_successor(stage) == "n2"
    assert stage.now - began < PROMISE_S + 0.02, "it took longer than the promises"


def the_promises_of_others_count() -> None:
    """The promise of n2 has long expired, but not that of n3, with which it forms the next view."""
    stage = leased()
    stage.cut("n1", "n2")
    stage.run(round(PROMISE_S * 1000) + 10)
    until_a_heartbeat(stage)
    declare_dead_while_alive(stage)
    wait_for_a_successor(stage)


def what_was_not_answered_is_not_answered_by_the_next() -> None:
    """n2 executes something early and dies. n3 inherits it, and must not send its outputs at once."""
    stage = leased()
    declare_dead_while_alive(stage)
    while not stage.grant("n2"):
        stage.run(LEASED.tick_ms)
    stage.submit("n2", "a")
    stage.deliver()
    assert stage.payloads("n3") == ["a"] and not stage.effects_of("n2", Committed)
    stage.crash("n2")
    stage.restart("n2")
    stage.sets["n3"].peer_down("n2", stage.now)
    while not stage.grant("n3"):
        stage.run(LEASED.tick_ms)
    assert not has_lease(stage, "n1"), "the worker of n3 sends what n2 has executed"


def an_earlier_promise_outlives_a_handoff() -> None:
    """n2 is elected and hands over to n3 at once; that ends no promise that was given to n1."""
    stage = leased()
    stage.cut("n1", "n2")
    stage.run(round(PROMISE_S * 1000) + 10)
    until_a_heartbeat(stage)
    declare_dead_while_alive(stage)
    while stage.primary != "n2":
        stage.run(LEASED.tick_ms)
    stage.run(10)
    assert has_lease(stage, "n1")
    stage.leave_for("n2", 2)
    assert wait_for_a_successor(stage) == "n3"


def a_repeated_acknowledgement_is_a_promise() -> None:
    """This includes acknowledgements that are repeated without involving the replica."""
    stage = leased()
    stage.run(1_000)
    assert stage.sets["n2"].counters["quiet_bundles"] > 10
    until_a_heartbeat(stage)
    declare_dead_while_alive(stage)
    wait_for_a_successor(stage)


def nodes_that_rely_on_no_lease_promise_too() -> None:
    """While `[replication] reads` changes, the primary can have "lease", and the others "quorum" already."""
    stage = leased()
    for name in ("n2", "n3"):
        stage.sets[name].timing = replace(LEASED, read_leases=False)
    stage.run(300)
    until_a_heartbeat(stage)
    declare_dead_while_alive(stage)
    wait_for_a_successor(stage)


def a_restarted_replica_keeps_its_promise() -> None:
    """The replica has forgotten its promise, so it joins no view for the longest duration of one."""
    stage = leased()
    stage.isolate("n1")
    for name in ("n2", "n3"):
        stage.crash(name)
        stage.restart(name)
    declare_dead_while_alive(stage)
    while stage.primary in ("", "n1"):
        stage.run(LEASED.tick_ms)
    stage.attach(stage.primary)  # not before, because that is acknowledged, too
    wait_for_a_successor(stage)


def a_handoff_ends_the_lease() -> None:
    """The successor need not wait, because the old primary's worker has no lease any more."""
    stage = leased()
    assert stage.sets["n1"].resign(GROUP, "n2", stage.now) == ""
    stage.sets["n1"].drained(GROUP, stage.grant("n1"), stage.now)
    stage._perform("n1")
    began = stage.now
    wait_for_a_successor(stage)
    assert stage.now - began < LEASE_S / 4, "the successor has waited for the end of the lease"


def a_lease_begins_when_the_heartbeat_was_sent() -> None:
    """By the time the reply arrives, the promise in it may have expired."""
    stage = leased()
    stage.hold("n2", "n1")
    stage.hold("n3", "n1")
    stage.run(70)
    stage.isolate("n1")
    stage.run(round(LEASE_S * 1000))
    stage.release("n2", "n1")
    assert not has_lease(stage, "n1")


def only_answers_to_this_process_count() -> None:
    """Numbers of heartbeats contain the generation, so those before a restart are not taken for new ones."""
    stage = leased()
    number = stage.sets["n1"]._beats.number
    stage.crash("n1")
    stage.restart("n1")
    stage.run(300)
    assert stage.sets["n1"]._beats.number > number + 1_000


def the_only_replica_has_a_lease_for_ever() -> None:
    """Nobody else can commit; a new gossip process ends it."""
    stage = Stage(LEASED, names=("n1",))
    stage.run(100)
    stage.attach("n1")
    stage.run(10)
    assert stage.leases["n1"].until == float("inf")
    stage.sets["n1"].detach(GROUP, stage.now)
    stage._perform("n1")
    assert not has_lease(stage, "n1")


# --- workers that are stopped, and machines that sleep ---


def write_at_another(stop: Callable[[World, Node], None]) -> None:
    """A worker is stopped and cut off while it has a lease. Another one commits; then the first is asked."""
    world = steady_world(leases=True)
    (first,) = serving(world)
    replies: list[Reply] = []
    ask(first, "read", replies)
    world.run_until(world.now + 0.1)
    assert [reply.value for reply in replies] == [0], "it has no lease"
    end = world.now + 1.0
    stop(world, first)
    for other in world.nodes.values():
        world.cuts[(first.name, other.name)] = world.cuts[(other.name, first.name)] = True
    world.run_until(end - 0.3)
    (second,) = (node for node in serving(world) if node is not first)
    written: list[Reply] = []
    ask(second, "add", written)
    world.run_until(end - 0.1)
    assert [reply.value for reply in written] == [1]
    late: list[Reply] = []
    ask(first, "read", late)
    world.run_until(end + 1.0)
    assert not any(reply.outcome == "read" and reply.value == 0 for reply in late), "an outdated value"


def ask(node: Node, kind: str, replies: list[Reply]) -> None:
    """Send a client's request."""
    node.workers[GroupId(0)].request(
        Request(f"s{kind}{len(replies)}{node.name}", 1, kind, "k"), replies.append
    )


def a_paused_worker_checks_its_lease_after_executing() -> None:
    """The worker is paused between two turns, while its lease expires."""
    write_at_another(lambda world, node: world.pause(node, 1.0))


def a_lease_ends_while_the_machine_sleeps() -> None:
    """The steady clock of a suspended machine stands still; leases use the other one."""
    write_at_another(lambda world, node: world.suspend(node, 1.0))


TRACES = [
    answers_wait_for_the_promises,
    what_was_not_answered_is_not_answered_by_the_next,
    the_promises_of_others_count,
    an_earlier_promise_outlives_a_handoff,
    a_repeated_acknowledgement_is_a_promise,
    nodes_that_rely_on_no_lease_promise_too,
    a_restarted_replica_keeps_its_promise,
    a_handoff_ends_the_lease,
    a_lease_begins_when_the_heartbeat_was_sent,
    only_answers_to_this_process_count,
    the_only_replica_has_a_lease_for_ever,
    a_paused_worker_checks_its_lease_after_executing,
    a_lease_ends_while_the_machine_sleeps,
]
