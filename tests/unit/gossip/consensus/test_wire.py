"""Bundles as bytes: every message is read back, and malformed bytes are refused."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.errors import WireError
from connserver.protocol.ids import GroupId
from connserver.protocol.records import replace
from gossip.consensus import protocol as p
from gossip.consensus.wire import BUNDLE, Bundle, Decoder, Encoder

G = GroupId(3)
ENTRY = p.Entry(8, 2, p.entry_crc(8, b"x"), b"x")
OUTLINE = p.Outline(1, 0, 5, 1, ((2, 1), (6, 2)), 9)
PLACEMENT = ("n1", "n2", "n3")
MESSAGES: tuple[p.ReplicaMessage, ...] = (
    p.Prepare(G, 1, 2, 7, 2, (ENTRY,), 6, (4096, 3), 5),
    p.PrepareOk(G, 1, 2, 8, (4096, 3), True),
    p.Higher(G, 1, 2),
    p.GetView(G, 1, 2, OUTLINE),
    p.ExitView(G, 1, 2),
    p.JoinView(G, 1, 2, p.NEVER_INSTALLED, OUTLINE),
    p.View(G, 1, 2, 9, 5),
    p.Fetch(G, 1, 2, OUTLINE),
    p.Entries(G, 1, 2, 1, 7, 1, (ENTRY,), False, 9, 5),
    p.Recover(G, 1, 0, 2**62),
    p.RecoverResponse(G, 1, 2, 5, 4096, p.Status.VIEW_CHANGE, 9, PLACEMENT),
    p.Form(G, 1, 0, 5, PLACEMENT, False),
    p.FormOk(G, 1, 0, PLACEMENT),
    p.FormOk(G, 1, 0, ("n1",)),
    p.CurrentConfig(G, 1, p.VIEWS_PER_CONFIG, PLACEMENT, 9, 5),
)


def encode_bundle(sender: str, generation: int, messages: tuple[p.ReplicaMessage, ...]) -> bytes:
    """Messages for all nodes, and one for n2 alone."""
    acks = (p.SendTo("n3", MESSAGES[:1], 5), p.SendTo("n2", MESSAGES[1:2], 6))
    return Encoder(sender).encode(p.Publish(messages, 9, acks), generation)


def decode_bundle(data: bytes) -> Bundle:
    """As n2 reads it."""
    return Decoder("n2").decode(data)


def test_every_message_is_read_back() -> None:
    """With its types."""
    bundle = decode_bundle(encode_bundle("n1", 4097, MESSAGES))
    assert bundle == Bundle("n1", 4097, MESSAGES, 9, MESSAGES[1:2], 6)
    assert [type(message) for message in bundle.messages] == [type(message) for message in MESSAGES]


def test_the_table_is_complete() -> None:
    """Every message has a number."""
    assert {type(message) for message in MESSAGES} == set(p.ReplicaMessage.__args__)


@pytest.mark.parametrize(
    "message",
    [
        p.Prepare(G, 1, 2, 6, 2, (ENTRY,), 6, (1, 1), 5),
        p.Prepare(G, 1, 2, 7, 2, (replace(ENTRY, payload=b"y"),), 6, (1, 1), 5),
        p.Prepare(G, 1, 1, 7, 1, (ENTRY,), 6, (1, 1), 5),
        p.Fetch(G, 1, 2, replace(OUTLINE, commit=10)),
        p.Fetch(G, 1, 2, replace(OUTLINE, runs=((6, 1), (2, 2)))),
        p.Fetch(G, 1, 2, replace(OUTLINE, runs=((12, 1),))),
        p.View(G, -1, 2, 9, 5),
        p.View(G, 1, 2, 2**63, 5),
        p.Form(G, 1, 0, 5, ("n1", "n1", "n3"), False),
        p.Form(G, 1, 0, 5, ("n1", "n2"), False),
        p.CurrentConfig(G, 1, 0, ("n1", "n2"), 9, 5),
        p.Form(G, 1, 0, 5, (), False),
        p.Form(G, 1, 0, 5, ("n1", ""), False),
        p.PrepareOk(G, 1, 2, 8, (1, 1), 1),  # type: ignore[arg-type]
    ],
)
def test_wrong_values_are_refused(message: p.ReplicaMessage) -> None:
    """Gaps, wrong checksums, future views, numbers out of range."""
    with pytest.raises(WireError):
        decode_bundle(encode_bundle("n1", 1, (message,)))


@pytest.mark.parametrize(
    "messages",
    [
        None, 5, [5], [[]], [[99, 1, 1, 1]], [[3, 1, 1]], [[3, "1", 1, 1]],
        [["3", 1, 1, 1]], [[3, True, 1, 1]],
    ],
)  # fmt: skip
def test_wrong_messages_are_refused(messages: object) -> None:
    with pytest.raises(WireError):
        decode_bundle(msgpack.packb([BUNDLE, "n1", 1, 1, msgpack.packb(messages), []]))


@pytest.mark.parametrize("body", [None, 7, [], [BUNDLE], [1, "n1", 1, 1, b"\x90", []]])
def test_other_things_than_bundles_are_refused(body: object) -> None:
    with pytest.raises(WireError):
        decode_bundle(msgpack.packb(body))


@pytest.mark.parametrize(
    "fields",
    [
        ["", 1, 1, b"\x90", []], ["n" * 65, 1, 1, b"\x90", []], ["n1", -1, 1, b"\x90", []],
        ["n1", 1, -1, b"\x90", []], ["n1", 1, 1, [], []], ["n1", 1, 1, b"\x90", 5],
        ["n1", 1, 1, b"\x90", [5]], ["n1", 1, 1, b"\x90", [["n2", -1, b"\x90"]]],
        ["n1", 1, 1, b"\x90", [["n2", 1, []]]],
    ],
)  # fmt: skip
def test_wrong_fields_are_refused(fields: list[object]) -> None:
    with pytest.raises(WireError):
        decode_bundle(msgpack.packb([BUNDLE, *fields]))


def test_fields_of_a_newer_release_are_ignored() -> None:
    messages = msgpack.packb([[3, 3, 1, 2, "a later field"]])
    bundle = decode_bundle(msgpack.packb([BUNDLE, "n1", 1, 1, messages, [], "another"]))
    assert bundle.messages == (p.Higher(G, 1, 2),)


@given(st.binary(max_size=200))
def test_noise_is_refused(data: bytes) -> None:
    """Random bytes raise WireError and nothing else."""
    with pytest.raises(WireError):
        decode_bundle(data)


@given(st.data())
def test_damaged_bundles_are_refused_or_well_formed(data: st.DataObject) -> None:
    """A flipped byte gives WireError or a bundle of valid messages."""
    good = bytearray(encode_bundle("n1", 4097, MESSAGES))
    good[data.draw(st.integers(0, len(good) - 1))] = data.draw(st.integers(0, 255))
    try:
        bundle = decode_bundle(bytes(good))
    except WireError:
        return
    assert all(type(message) in p.ReplicaMessage.__args__ for message in bundle.messages)
