"""Directed traces of the simulated world, for bugs of the models around the core that seeds rarely show."""

from __future__ import annotations

from connserver.admin.recovery.sources import Archive
from connserver.protocol.ids import GroupId
from gossip.consensus.replica_host import ReplicaHost
from tests.simulation.machines import Node
from tests.simulation.operators import holding
from tests.simulation.stage import GROUP as STAGE_GROUP
from tests.simulation.stage import Stage
from tests.simulation.workers import Reply, ReplyCache, Request
from tests.simulation.world import World

GROUP = GroupId(0)


def steady_world(leases: bool = False) -> World:
    """Three nodes with one group, without faults, and with a steady rate of heartbeats."""
    worlds = (World(seed, 1, ReplyCache) for seed in range(100))
    steady = (world for world in worlds if not (world.alone or world.moves or world.timing.quiesce_after_ms))
    world = next(world for world in steady if world.timing.read_leases == leases)
    for node in world.nodes.values():
        world.boot(node)
    world.run_until(1.0)
    return world


def serving(world: World) -> list[Node]:
    """Nodes whose worker has a grant, as far as their own gossip process knows."""
    return [node for node in world.nodes.values() if node.workers[GROUP].serving]


def reads_end_with_their_grant() -> None:
    """A former primary's read waits for a barrier; one under its next grant proves nothing about it."""
    world = steady_world()
    (first,) = serving(world)
    for other in world.nodes.values():
        world.cuts[(first.name, other.name)] = world.cuts[(other.name, first.name)] = True
    stale: list[Reply] = []
    first.workers[GROUP].request(Request("s", 1, "read", "k"), stale.append)
    world.run_until(2.0)
    (second,) = (node for node in serving(world) if node is not first)
    written: list[Reply] = []
    second.workers[GROUP].request(Request("t", 1, "add", "k"), written.append)
    world.run_until(2.2)
    assert [reply.value for reply in written] == [1]
    world.cuts.clear()
    world.run_until(2.6)

    def resign(replicas: ReplicaHost, now: float) -> None:
        assert replicas.resign(GROUP, first.name, now) == ""

    world.turn(second, second.run_id, resign)
    world.run_until(3.2)
    assert serving(world) == [first]
    fresh: list[Reply] = []
    first.workers[GROUP].request(Request("u", 1, "read", "k"), fresh.append)
    world.run_until(3.5)
    assert [reply.value for reply in fresh] == [1]
    assert not stale, "a read of the time before the write left after it"


def reads_wait_for_what_they_saw() -> None:
    """A barrier passes when a backup has received it, but the entries read may not be on its disk yet."""
    world = steady_world()
    (first,) = serving(world)
    world.faults.slow = 1.0
    replies: list[Reply] = []
    for number in range(1, 60, 2):
        world.after(number * 0.02, lambda number=number: ask(number))  # type: ignore[misc]

    def hear(reply: Reply) -> None:
        replies.append(reply)
        committed = max(world.checkers.truth[GROUP], default=0)
        assert reply.op <= committed, f"told of op {reply.op}, {committed} is committed"

    def ask(number: int) -> None:
        first.workers[GROUP].request(Request("s", number, "add", "k"), hear)
        first.workers[GROUP].request(Request("s", number + 1, "read", "k"), hear)

    world.run_until(4.0)
    assert len(replies) == 60


def the_archive_rejects_writes_from_older_eras() -> None:
    """`recover` raises the archive's era first."""
    world = steady_world()
    assert world.archive.fence(world.archive.rows[GROUP], 1, 1, 1)
    world.archive.raise_era(GROUP, 2)
    assert not world.archive.commit(GROUP, 1, 1, 1, {}), "a row of a given up history"
    assert world.archive.rows[GROUP].archived_op == 0


def a_log_says_what_of_the_archive_it_holds() -> None:
    """`recover` keeps a log only if it contains everything that was archived."""
    stage = Stage()
    stage.form()
    stage.attach("n1")
    stage.run(50)
    stage.submit("n1", "a", "b")
    stage.run(50)
    held = holding("n1", stage.sets["n1"].status(STAGE_GROUP))
    assert held.fits(Archive(1, 0, 2))
    assert not held.fits(Archive(1, 0, 3)), "the archive has an op that is not here"


TRACES = [
    reads_end_with_their_grant,
    reads_wait_for_what_they_saw,
    the_archive_rejects_writes_from_older_eras,
    a_log_says_what_of_the_archive_it_holds,
]
