"""Which generation of a peer is current, held back or outdated."""

from connserver.protocol.ids import GroupId
from gossip.consensus.peer_generations import MAX_HELD_BUNDLES, PeerGenerations
from gossip.consensus.protocol import Higher, ReplicaMessage


def bundle(view: int) -> tuple[ReplicaMessage, ...]:
    return (Higher(GroupId(0), 1, view),)


def test_a_generation_is_current_once_it_is_on_disk() -> None:
    peers = PeerGenerations({"n2": 5})
    assert peers.is_current("n2", 5) and peers.on_disk("n2") == 5
    assert peers.is_new("n2", 6)
    peers.written_by("n2", 6, 40)
    assert not peers.is_current("n2", 6) and peers.is_outdated("n2", 5) and peers.on_disk("n2") == 5
    assert peers.written(39) == []
    assert peers.written(40) == ["n2"]
    peers.release("n2")
    assert peers.is_current("n2", 6) and peers.on_disk("n2") == 6
    peers.check_invariants()


def test_messages_of_a_new_generation_are_held_until_a_newer_one_arrives() -> None:
    peers = PeerGenerations({})
    peers.written_by("n2", 1, 1)
    peers.hold("n2", 1, bundle(1))
    peers.written_by("n2", 2, 2)
    for view in (2, 3):
        peers.hold("n2", 2, bundle(view))
    peers.check_invariants()
    assert peers.written(1) == [], "the first life's write says nothing about the second"
    assert peers.release("n2") == [bundle(2), bundle(3)]


def test_the_number_of_held_bundles_is_limited() -> None:
    peers = PeerGenerations({})
    peers.written_by("n2", 1, 1)
    for view in range(MAX_HELD_BUNDLES + 5):
        peers.hold("n2", 1, bundle(view))
    assert len(peers.release("n2")) == MAX_HELD_BUNDLES
