"""Sessions: binding, resume, the reply cache, direct events, and reloading after a failover."""

from collections.abc import Iterator
from math import inf

import pytest

from connserver.cluster.messages import Image, OutputKind
from connserver.limits import MAX_CACHED_REPLIES, ROOM_NAMES_BYTES, ROOMS_PER_SESSION
from connserver.protocol.ids import named_id
from connserver.protocol.model import unpack
from partition.features.sessions.reply_cache import MAX_DIRECT_EVENTS
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import MAX_RESUME_TOKENS, SessionRegistry
from partition.kernel.stops import Stops
from partition.objects.store import Store
from tests.unit.partition.worlds import Kept

ALICE = named_id("user", "alice")
HERE, THERE = (11, 1), (22, 5)


class Counting(Store):
    """A store that counts reads."""

    read = 0

    def image(self, oid: int) -> Image | None:
        image = super().image(oid)
        self.read += image is not None
        return image

    def images(self, kind: str = "") -> Iterator[Image]:
        images = list(super().images(kind))
        self.read += len(images)
        return iter(images)


def sessions_of(kept: Kept) -> SessionRegistry:
    sessions = SessionRegistry(kept.objects, Stops(kept.objects, 0, lambda: False), 120.0, inf)
    sessions.joining.connect(lambda user: None)
    sessions.unbinding.connect(lambda session: None)
    sessions.load()
    return sessions


@pytest.fixture
def kept() -> Kept:
    return Kept()


@pytest.fixture
def sessions(kept: Kept) -> SessionRegistry:
    return sessions_of(kept)


def opened(sessions: SessionRegistry) -> Session:
    return sessions.open(ALICE, "alice", frozenset({"player"}), HERE, "first")


def test_a_session_is_found_by_connection_user_and_id(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    assert sessions.at(*HERE) is session
    assert sessions.of_user(ALICE) == [session]
    assert sessions.get(session.oid) is session
    sessions.check_invariants()


def test_everything_about_a_session_survives_a_reload(kept: Kept, sessions: SessionRegistry) -> None:
    session = opened(sessions)
    sessions.begin_join(session, "lobby")
    session.replies.keep(7, b"seven", durable=True)
    session.replies.keep((11, 1, 3), None, durable=True)
    sessions.send_event(session, {"msg": "hi"})
    again = sessions_of(kept.reopen())
    loaded = again.get(session.oid)
    assert loaded is not None
    assert (loaded.name, loaded.roles, loaded.rooms, loaded.binding) == (
        "alice",
        {"player"},
        {"lobby": 1},
        HERE,
    )
    assert loaded.replies[7] == b"seven"
    assert (11, 1, 3) in loaded.replies and loaded.replies[(11, 1, 3)] is None
    assert loaded.events.last == 1
    assert again.resume(session.oid, "first", "second", THERE) is not None
    again.check_invariants()


def test_ids_expire_when_their_replies_are_evicted(kept: Kept, sessions: SessionRegistry) -> None:
    session = opened(sessions)
    for number in range(1, MAX_CACHED_REPLIES + 11):
        session.replies.keep(number, b"%d" % number, durable=True)
    for reader in (sessions, sessions_of(kept.reopen())):
        held = reader.get(session.oid)
        assert held is not None
        assert [held.replies.is_expired(number) for number in (10, 11)] == [True, False]
        assert held.replies[11] == b"11"
        assert MAX_CACHED_REPLIES + 11 not in held.replies


def test_a_request_in_progress_keeps_its_slot(kept: Kept, sessions: SessionRegistry) -> None:
    session = opened(sessions)
    session.replies.keep(1, None, durable=True)
    for number in range(2, 10):
        session.replies.keep(number, b"x", durable=True)
    session.replies.keep(1, b"late", durable=True)
    again = sessions_of(kept.reopen())
    loaded = again.get(session.oid)
    assert loaded is not None and loaded.replies[1] == b"late"
    assert len(loaded.replies) == 9 and all(number in loaded.replies for number in range(1, 10))


def test_a_resume_needs_a_token_not_older_than_the_last_used(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    assert sessions.resume(session.oid, "wrong", "x", THERE) is None
    assert sessions.resume(session.oid, "first", "second", THERE) == (session, HERE)
    assert sessions.at(*HERE) is None and sessions.at(*THERE) is session
    # the new token was lost: the old one still works
    assert sessions.resume(session.oid, "first", "third", HERE) is not None
    # it was only late: it works too, and from then on the old one does not
    assert sessions.resume(session.oid, "second", "fourth", THERE) is not None
    assert sessions.resume(session.oid, "first", "fifth", HERE) is None
    sessions.check_invariants()


def test_a_session_without_a_connection_expires_after_its_window(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    assert sessions.expired(1e12) == []
    sessions.turn.now = 100.0
    sessions.disconnect(session)
    assert sessions.expired(219.9) == []
    assert sessions.expired(220.0) == [session]
    sessions.check_invariants()


def test_an_ended_session_is_deleted_with_its_replies_and_events(
    kept: Kept, sessions: SessionRegistry
) -> None:
    session = opened(sessions)
    for number in range(1, 200):
        session.replies.keep(number, b"x", durable=number % 3 != 0)
        sessions.send_event(session, {"msg": "e"})
    sessions.end(session)
    left = [image.kind for image in kept.store.images()]
    assert left == ["cs.ids"]
    assert len(sessions) == 0


def test_direct_events_are_numbered_sent_and_stored(kept: Kept, sessions: SessionRegistry) -> None:
    session = opened(sessions)
    for _ in range(MAX_DIRECT_EVENTS + 5):
        sessions.send_event(session, {"msg": "tick"})
    turn = kept.turn.finish()
    assert turn.outputs[0].targets == [[1]] * (MAX_DIRECT_EVENTS + 5)
    assert set(turn.outputs[0].kinds) == {OutputKind.EVENT}
    lost, bodies = session.events.since(2)
    assert lost == 3
    assert [unpack(body)["n"] for body in bodies] == list(range(6, MAX_DIRECT_EVENTS + 6))
    assert session.events.since(MAX_DIRECT_EVENTS + 5) == (0, [])


def test_a_late_resume_leaves_the_clients_token_valid(
    sessions: SessionRegistry,
) -> None:
    """The client abandons a resume at one gateway and succeeds at another; then the first resume arrives."""
    session = opened(sessions)
    assert sessions.resume(session.oid, "first", "newest", THERE) is not None
    assert sessions.resume(session.oid, "first", "late", (33, 1)) is not None
    assert sessions.resume(session.oid, "newest", "next", HERE) is not None
    assert sessions.resume(session.oid, "first", "x", HERE) is None
    for number in range(2 * MAX_RESUME_TOKENS):
        assert sessions.resume(session.oid, "newest", f"{number}", HERE) is not None
    assert len(session.tokens) == MAX_RESUME_TOKENS
    sessions.check_invariants()


def test_a_request_in_progress_is_not_dropped_for_later_ones(kept: Kept, sessions: SessionRegistry) -> None:
    """Otherwise a duplicate would run again."""
    session = opened(sessions)
    session.replies.keep((11, 1, 3), None, durable=True)
    for number in range(1, 3 * MAX_CACHED_REPLIES):
        session.replies.keep(number, b"done", durable=True)
    for known in (sessions, sessions_of(kept.reopen())):
        reloaded = known.get(session.oid)
        assert reloaded is not None and (11, 1, 3) in reloaded.replies
        assert reloaded.replies[(11, 1, 3)] is None
        assert (
            reloaded.replies.is_expired(MAX_CACHED_REPLIES) and 3 * MAX_CACHED_REPLIES - 1 in reloaded.replies
        )
        known.check_invariants()


def test_the_oldest_request_is_dropped_if_all_are_in_progress(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    for number in range(1, MAX_CACHED_REPLIES + 2):
        session.replies.keep(number, None, durable=True)
    assert session.replies.is_expired(1) and len(session.replies) == MAX_CACHED_REPLIES


def test_replies_that_the_client_lacks_are_evicted_last(kept: Kept, sessions: SessionRegistry) -> None:
    session = opened(sessions)
    for number in range(1, 5 * MAX_CACHED_REPLIES):
        session.replies.keep(number, b"%d" % number, durable=number != 9)
        if number == 10:
            session.replies.set_pending_ids(frozenset({3, 9, 10}))
    for known in (sessions, sessions_of(kept.reopen())):
        reloaded = known.get(session.oid)
        assert reloaded is not None and reloaded.replies[3] == b"3" and reloaded.replies[10] == b"10"
        assert reloaded.replies.is_expired(4) and len(reloaded.replies) >= MAX_CACHED_REPLIES - 1
        known.check_invariants()
        # after a failover it is still known which ones are open
        for number in range(5 * MAX_CACHED_REPLIES, 7 * MAX_CACHED_REPLIES):
            reloaded.replies.keep(number, b"x", durable=True)
        assert reloaded.replies[3] == b"3"
    session.replies.set_pending_ids(frozenset())
    for number in range(7 * MAX_CACHED_REPLIES, 9 * MAX_CACHED_REPLIES):
        session.replies.keep(number, b"x", durable=True)
    assert session.replies.is_expired(3)


def test_pending_ids_do_not_grow_the_reply_cache(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    session.replies.keep(1, None, durable=True)
    session.replies.set_pending_ids(frozenset(range(1, 3 * MAX_CACHED_REPLIES)))
    for number in range(2, 3 * MAX_CACHED_REPLIES):
        session.replies.keep(number, b"x", durable=True)
        sessions.check_invariants()
    assert 1 in session.replies and session.replies.is_expired(2)


def test_the_total_length_of_a_sessions_room_names_is_limited(sessions: SessionRegistry) -> None:
    session = opened(sessions)
    names = ["ж" * 100 + str(number) for number in range(ROOMS_PER_SESSION)]
    for name in names:
        if session.may_join(name):
            sessions.begin_join(session, name)
    assert ROOM_NAMES_BYTES - 500 < sum(len(name.encode()) for name in session.rooms) <= ROOM_NAMES_BYTES
    assert session.may_join(names[0]) and not session.may_join(names[-1])


def test_a_failover_does_not_read_replies_and_events(kept: Kept, sessions: SessionRegistry) -> None:
    """Each player has hundreds of them, and the group does not serve until it is loaded."""
    session = opened(sessions)
    for number in range(1, MAX_CACHED_REPLIES):
        session.replies.keep(number, b"x", durable=True)
        sessions.send_event(session, {"msg": "e"})
    store = Counting()
    store.load(kept.store.images())
    loaded = sessions_of(Kept(store)).get(session.oid)
    assert loaded is not None and store.read == 1
    assert 1 in loaded.replies and loaded.events.last == MAX_CACHED_REPLIES - 1
    assert store.read > 2 * MAX_CACHED_REPLIES - 2
