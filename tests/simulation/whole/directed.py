"""Directed traces of sessions, outboxes and streams, for bugs that random seeds rarely detect.

Each trace makes its own assertions or relies on the checkers, and must fail when its bug is injected.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from connserver.cluster.messages import AdminReply, RequestKind
from connserver.protocol.ids import even_groups, named_id
from partition.declared.plugin_table import PluginTable
from partition.kernel.turn import Turn
from partition.serving.commit_queue import CommitQueue
from partition.serving.inbound_streams import STREAM_TIMEOUT_S
from tests.simulation.whole.bots import Bot
from tests.simulation.whole.environment import simulated_environment
from tests.simulation.whole.failpoints import Failpoints
from tests.simulation.whole.processes import Process
from tests.simulation.whole.settings import SHORT_WINDOW_S
from tests.simulation.whole.trade import Trader
from tests.simulation.whole.wires import DELAY_S
from tests.simulation.whole.world import WholeNode, WholeWorld
from tests.support.shards import Shards

OVER_S = 15.0


class Scene:
    """A fault-free whole world with a speaker and a listener, whose home is group 0, and a room."""

    def __init__(self, seed: int, room_home: int = 0, window_s: float = 120, speaker_home: int = 0) -> None:
        self.failpoints = Failpoints()
        self.world = WholeWorld(seed)
        self.world.settings.window_s = window_s
        # otherwise groups exchange outbox messages, even while they are cut off
        self.world.settings.idle_s = inf
        self.speaker = self.world.settings.names("user", speaker_home, 1)[0]
        self.listener = self.world.settings.names("user", 0, 2)[1]
        (self.room,) = self.world.settings.names("room", room_home, 1)
        self.bots: list[Bot] = []

    def play(self, acts: Callable[[Scene, Trader, Trader], None]) -> None:
        """Wait until both are in the room, run the acts, wait for what follows, and check."""
        world = self.world
        with simulated_environment(world), self.failpoints.watching():
            for node in world.nodes.values():
                world.boot(node)
            world.run_until(0.5)
            speaker, listener = (
                Trader(world, user, [], (self.room,)) for user in (self.speaker, self.listener)
            )
            self.bots = [speaker, listener]
            self.until_done()
            acts(self, speaker, listener)
            self.until_done()
            world.run_until(world.now + 1.5)
            self.until_done()
            world.until_equal(OVER_S)
            world.judge.check_whole(self.bots)
            world.end()

    def until_done(self) -> None:
        """Run until all requests have been answered."""
        end = self.world.now + OVER_S
        while not all(bot.done and bot.number for bot in self.bots) or self.world.judge.still_pending():
            assert self.world.now < end, "they wait forever"
            self.world.run_until(self.world.now + 0.05)

    def say(self, bot: Trader, item: int) -> None:
        """Send one message to the room."""
        bot.ask({"msg": "room.send", "room": self.room, "item": item})

    def move(self, bot: Trader, node: int) -> None:
        """Let a client connect to the gateway of this node."""
        gateways, self.world.gateways = self.world.gateways, [self.world.gateways[node]]
        bot.drop()
        self.until_done()
        self.world.gateways = gateways

    def kill_before_outputs(self) -> None:
        """Kill the primary just before it sends its next committed outputs."""

        def kill(process: Process) -> None:
            assert isinstance(process.node, WholeNode)
            next(seat for seat in process.node.seats.values() if seat.process is process).replace("killed")

        self.failpoints.kill_before("primary._release: streams.outputs", kill)

    def stall(self, worker: Process, *, both_ways: bool = False) -> None:
        """Stall the connections from a worker to its gateways."""
        for pipe in self.world.wires.pipes.values():
            if pipe.far.process is worker and pipe.near.process.name.startswith("gateway"):
                pipe.stalled[pipe.near] = self.world.now + 60
                if both_ways:
                    pipe.stalled[pipe.far] = self.world.now + 60

    def primary(self, group: int = 0) -> Process:
        """Return the primary worker of a group."""
        for node in self.world.whole_nodes:
            seat = node.seats[group]
            if seat.serving and seat.process is not None:
                return seat.process
        raise AssertionError("nobody serves")


def a_resume_replays_once() -> None:
    """The worker dies after it committed the resume; the next one has it, and receives it again."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        listener.drop()
        for item in range(3):
            scene.say(speaker, item)
        calls = listener._calls
        while not speaker.done and listener._calls == calls:
            scene.world.run_until(scene.world.now + 0.001)
        scene.kill_before_outputs()

    for seed in range(16):  # about four seeds in ten reach that case
        Scene(seed).play(acts)


def what_has_committed_is_sent_by_the_next() -> None:
    """The primary dies after a room event has committed and before it is sent."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        scene.kill_before_outputs()
        scene.say(speaker, 1)
        scene.until_done()
        scene.say(speaker, 2)

    for seed in (4, 5):
        Scene(seed).play(acts)


def a_refused_call_stays_refused() -> None:
    """The primary dies after a refusal has committed, together with a change that removes its reason."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        process = scene.primary()
        scene.stall(process)
        for msg in ("sim.add", "sim.add", "sim.buy", "sim.add"):
            speaker._ask({"msg": msg})
        scene.world.run_until(scene.world.now + 0.2)
        assert isinstance(process.node, WholeNode)
        process.node.seats[0].replace("killed")

    for seed in (4, 5):
        Scene(seed).play(acts)


def what_was_sent_and_did_not_arrive_is_sent_again() -> None:
    """Events are in flight on stalled connections, which end with the primary."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        world = scene.world
        process = scene.primary()
        scene.stall(process)
        for item in range(6):
            scene.say(speaker, item)
            world.run_until(world.now + 0.05)
        node = process.node
        assert isinstance(node, WholeNode)
        node.seats[0].replace("killed")

    for seed in (4, 5, 6, 7):
        Scene(seed).play(acts)


def a_client_cut_off_for_long_is_told_to_resume() -> None:
    """Gateways are cut off until the room's worker drops their outputs; then the worker dies."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        world = scene.world
        process, over = scene.primary(1), world.now + STREAM_TIMEOUT_S + 2
        for item in range(3):
            scene.say(speaker, item)
        while world.now < over:
            scene.stall(process, both_ways=True)
            world.run_until(world.now + DELAY_S[0])  # before anything arrives on a new connection
        node = process.node
        assert isinstance(node, WholeNode)
        node.seats[1].replace("killed")

    for seed in (4, 5):
        Scene(seed, room_home=1).play(acts)


def a_cut_off_client_receives_nothing_before_its_resume() -> None:
    """A room's worker reconnects and drops a gateway's outputs, but notifies the sessions late."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        scene.move(listener, 0)
        scene.move(speaker, 2)
        world, room, home = scene.world, scene.primary(1).name, scene.primary(0).name
        # otherwise it redirects its clients too early
        world.gateways[0].gateway._service.update = lambda *_: False
        world.wires.apart |= {frozenset((room, "gateway-n1")), frozenset((room, home))}
        over = world.now + STREAM_TIMEOUT_S + 2
        scene.say(speaker, 0)
        world.run_until(over)
        scene.say(speaker, 1)
        scene.until_done()
        world.wires.apart.clear()
        for item in range(2, 22):
            scene.say(speaker, item)
            world.run_until(world.now + 0.05)

    Scene(4, room_home=1, speaker_home=1).play(acts)


def groups_reach_each_other_while_a_link_is_cut() -> None:
    """The primaries of two groups are on nodes without a link in one direction, until one of them moves."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        one, other = (scene.primary(group).node.name for group in (0, 1))
        scene.world.long_cuts.add((one, other))
        for item in range(3):
            scene.say(speaker, item)
        scene.until_done()
        assert scene.world.coverage["primaries_moved"] == 1
        scene.world.long_cuts.clear()

    Scene(4, room_home=1).play(acts)


def a_client_with_an_expired_session_starts_over() -> None:
    """A session expires; its client is told, logs in and joins again."""

    def acts(scene: Scene, speaker: Trader, listener: Trader) -> None:
        listener.leave()
        scene.say(speaker, 1)
        scene.world.run_until(scene.world.now + 3 * SHORT_WINDOW_S)  # and a tick
        listener.come_back()
        scene.until_done()
        scene.say(speaker, 2)

    scene = Scene(4, window_s=SHORT_WINDOW_S)
    scene.play(acts)
    assert scene.world.coverage["bots_expired"] == 1


class DuplicatingShards(Shards):
    """Delivers every outbox message twice."""

    def _outbox_message(self, source: int, target: int, number: int, body: bytes) -> bool:
        super()._outbox_message(source, target, number, body)
        return super()._outbox_message(source, target, number, body)


def an_outbox_message_takes_effect_once() -> None:
    """The cursor drops the second copy."""
    shards = DuplicatingShards(PluginTable())
    room = next(f"r{n}" for n in range(100) if even_groups(2).of(named_id("room", f"r{n}")) == 1)
    user = next(f"u{n}" for n in range(100) if even_groups(2).of(named_id("user", f"u{n}")) == 0)
    shards.login(1, user)
    shards.call(1, "room.join", room=room, id=1)
    for number in (2, 3):
        assert shards.call(1, "room.send", room=room, text="x", id=number)["seq"] == number - 1


def a_connection_that_lost_its_session_does_not_get_it_back() -> None:
    """The gateway is unaware of the loss, and rebinds the connection at the next worker."""
    shards = Shards(PluginTable())
    token = shards.login(1, "ann")["resume"]
    shards.home[7] = shards.home[1]
    shards.send(7, RequestKind.RESUME, {"resume": token, "message": {"msg": "session.resume"}})
    shards.reload(shards.home[1])
    shards.send(1, RequestKind.RESUME, {"resume": token, "rebind": True})
    assert shards.call(7, "ping")["status"] == 0


def a_read_waits_for_its_barrier() -> None:
    """A read is answered only once it is certain that no other primary has existed in the meantime."""
    queue = CommitQueue(10, 10)
    queue.submit(Turn(replies=[AdminReply(1, None, "")]))
    token = queue.next_barrier(1.0)
    assert token and not queue.ready()
    assert queue.barrier_passed(token)


TRACES = [
    an_outbox_message_takes_effect_once,
    a_connection_that_lost_its_session_does_not_get_it_back,
    a_read_waits_for_its_barrier,
    what_has_committed_is_sent_by_the_next,
    what_was_sent_and_did_not_arrive_is_sent_again,
    a_refused_call_stays_refused,
    a_resume_replays_once,
    a_client_cut_off_for_long_is_told_to_resume,
    a_cut_off_client_receives_nothing_before_its_resume,
    groups_reach_each_other_while_a_link_is_cut,
    a_client_with_an_expired_session_starts_over,
]
