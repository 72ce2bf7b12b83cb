"""Which group handles a client."""

from __future__ import annotations

import pytest

from connserver.cluster.codec import decode
from connserver.cluster.messages import RequestKind, RouteEntry, StreamOpened
from connserver.protocol.ids import Groups, even_groups, format_oid, named_id, partition_of
from connserver.protocol.model import pack
from gateway.binding import Binding
from gateway.link_effects import Transmit
from gateway.routing import distribute, home_of_connection, home_of_token, home_of_user
from gateway.worker_link import WorkerLink


def test_a_user_and_the_resume_tokens_lead_to_the_same_group() -> None:
    for name in ("ann", "bob", "Zoë", "x" * 64):
        oid, group = named_id("user", name), home_of_user(name, even_groups(7))
        assert group == even_groups(7).of(oid)
        session = (partition_of(oid) << 48) | 256
        assert home_of_token(f"{format_oid(session)}.secret", even_groups(7)) == group


@pytest.mark.parametrize(
    "token",
    ["", ".", "0123456789abcdef", "0123456789abcdef.", "xyz.s", "12345:1234567890.s", "g" * 16 + ".s"],
)
def test_a_malformed_resume_token_is_refused(token: str) -> None:
    with pytest.raises(ValueError, match=r"token|object id"):
        home_of_token(token, even_groups(4))


def test_connections_without_a_session_are_spread_over_all_groups() -> None:
    assert {home_of_connection(number, even_groups(4)) for number in range(1, 9)} == {0, 1, 2, 3}


def test_connections_follow_their_sessions_when_a_group_is_split() -> None:
    groups = Groups((0, 32_768))
    names = {
        home: next(f"u{n}" for n in range(99) if home_of_user(f"u{n}", groups) == home) for home in (0, 1)
    }
    old = WorkerLink(0, "gw", 7, "", 0.0)
    bindings = [Binding(number) for number in range(4)]
    for binding in bindings:
        old.add_binding(binding)
    for binding, home in zip(bindings[:2], (0, 1), strict=True):
        binding.bind(f"{format_oid(named_id('user', names[home]))}.digest", 0)
    old.add_requests(bindings[1], [(RequestKind.CALL, pack({"msg": "x", "id": 5}))], 0.0)
    old.add_requests(bindings[2], [(RequestKind.LOGIN, pack({"user": names[1]}))], 0.0)
    links = [old, old.for_new_group(1, 0.0)]
    assert distribute(links, groups) == {1} and distribute(links, groups) == set()
    assert [binding.group for binding in bindings] == [0, 1, 1, 0], "the last one has not asked for anything"
    for link in links:
        link.check_invariants()
    links[1].set_route(RouteEntry(1, 32_768, 65_535, 1, 0, 9, "n1", "ipc://x", [], "ready", ""), 0.0)
    links[1].receive(StreamOpened(9, attempt=links[1].attempt), 0.0)
    (sent,) = [decode(effect.data) for effect in links[1].flush(0.0) if isinstance(effect, Transmit)]
    kinds = list(zip(sent.connections, sent.kinds, strict=True))
    assert kinds == [(1, RequestKind.RESUME), (1, RequestKind.CALL), (2, RequestKind.LOGIN)]
