"""How much is requested and sent when a node comes back: everything once, in manageable chunks."""

from __future__ import annotations

from random import Random

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import Entries, Entry, Fetch, Outline, SendTo, View, entry_crc
from gossip.consensus.records import DurableGroup, DurableNode, Phase
from gossip.consensus.replica_host import ReplicaHost
from gossip.consensus.replica_state import ReplicaTiming
from gossip.consensus.wire import Decoder, Encoder
from tests.simulation.directed import formed
from tests.simulation.stage import GROUP, NAMES
from tests.support.replica_messages import entry, inject


def test_the_answers_of_one_turn_fit_into_a_message() -> None:
    """n3 is back and requests 80 groups in one bundle, as it does after the first heartbeat."""
    payload = b"x" * 100_000
    log = {op: Entry(op, 0, entry_crc(op, payload), payload) for op in range(1, 13)}
    groups = {
        GroupId(group): DurableGroup(
            NAMES, era=1, view=1, log_view=1, head=12, entries=dict(log), phase=Phase.OPEN
        )
        for group in range(80)
    }
    node = ReplicaHost("n1", DurableNode(1, {"n3": 5}, groups), ReplicaTiming(), Random(1), 100.0)
    node.flush(100.0)
    node.written(1, 100.0)
    node.receive("n3", 5, tuple(Fetch(group, 1, 1, Outline(0, 0, 0, 0, (), 0)) for group in groups), 100.0)
    (answer,) = [effect for effect in node.flush(100.0) if isinstance(effect, SendTo)]
    Decoder(answer.node).decode(Encoder("n1").encode(answer, 2))


def test_a_repeated_answer_causes_one_request() -> None:
    """Otherwise each repeated request would keep one more answer in flight."""
    stage = formed()
    stage.hold("n3", "n1")
    answer = Entries(GROUP, 1, 0, 0, 0, 0, (entry(1, 0),), False, 3, 0)
    for _ in range(4):
        inject(stage, "n1", "n3", answer)
    asked = [m for bundle in stage.held[("n3", "n1")] for m in bundle.own if type(m) is Fetch]
    assert len(asked) == 1


def test_missing_entries_of_a_view_are_requested_with_pauses() -> None:
    stage = formed("n1", "n2", "n3")
    stage.isolate("n3")
    stage.leave_for("n2", 1)
    stage.leave_for("n1", 1)
    stage.run(60)
    assert stage.primary == "n2"
    stage.heal()
    inject(stage, "n2", "n3", View(GROUP, 1, 1, 9, 0))
