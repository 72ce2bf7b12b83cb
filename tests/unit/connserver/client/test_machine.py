"""The client's state machine: which effects follow from which events."""

from __future__ import annotations

import itertools

import pytest

from connserver.client.effects import Answered, Disconnect, State, StateChanged
from connserver.client.events import (
    DirectEvent,
    EventsLost,
    LoggedInAgain,
    Loss,
    RoomGap,
    RoomLost,
    RoomMessage,
)
from connserver.errors import (
    ClientError,
    Refused,
    SessionClosed,
    SessionExpired,
    SessionKicked,
    SessionReplaced,
)
from connserver.limits import CLIENT_CONNECTIONS, CLIENT_LOGIN_TIMEOUT_S, CLIENT_SILENCE_S, MAX_CACHED_REPLIES
from connserver.protocol.model import Message
from tests.support.client_machine import LIMITS, Story


@pytest.fixture
def story() -> Story:
    made = Story()
    made.enter()
    made.said()
    made.effects.clear()
    return made


def message(room: str, seq: int) -> Message:
    return {"msg": "room.message", "room": room, "seq": seq, "from": "bob", "text": "x"}


def told(room: str, seq: int) -> RoomMessage:
    return RoomMessage(room, seq, "bob", {"text": "x"})


def test_a_client_sends_hello_and_login() -> None:
    story = Story()
    assert StateChanged(State.READY) in story.enter()
    hello, login = story.said()
    assert (hello["msg"], hello["protocol"]) == ("hello", 1)
    assert login == {"msg": "login", "user": "ann"}
    assert (story.machine.user, story.machine.limits.message_bytes) == ("ann", 1000)


def test_a_call_and_its_results(story: Story) -> None:
    tickets = [story.call("a", x=1), story.call("b"), story.call("c")]
    assert story.said() == [{"msg": "a", "x": 1, "id": 1}, {"msg": "b", "id": 2}, {"msg": "c", "id": 3}]
    assert story.hear({"msg": "b", "id": 2, "status": 0, "y": 2}) == [Answered(tickets[1], {"y": 2})]
    story.hear({"msg": "a", "id": 1, "status": 1, "error": "refused", "code": "a.no"})
    story.hear({"msg": "c", "id": 3, "status": 1, "error": "from_the_future"})
    refused = [error.code for error in story.errors.values() if isinstance(error, Refused)]
    assert refused == ["a.no", "from_the_future"]
    assert story.hear({"msg": "c", "id": 3, "status": 0}) == []


def test_calls_beyond_the_in_flight_limit_are_queued() -> None:
    story = Story(in_flight=4)
    story.enter()
    story.said()
    tickets = [story.call("a") for _ in range(7)]
    assert [sent["id"] for sent in story.said()] == [1, 2, 3, 4]
    story.hear({"msg": "a", "id": 3, "status": 0})
    assert [sent["id"] for sent in story.said()] == [5]
    story.take(story.machine.cancel(tickets[5], story.now))
    story.take(story.machine.cancel(tickets[1], story.now))
    assert [sent["id"] for sent in story.said()] == [6]
    assert story.hear({"msg": "a", "id": 2, "status": 0}) == []
    with pytest.raises(ValueError, match="in_flight"):
        Story(in_flight=65)


def test_an_old_pending_call_is_reported_before_its_reply_is_evicted(story: Story) -> None:
    """The server then keeps that call's reply, however many later calls complete."""
    slow = story.call("slow")
    sent = story.said()
    for number in range(2, 4 * MAX_CACHED_REPLIES):
        story.call("quick")
        sent += story.said()
        story.hear({"msg": "quick", "id": number, "status": 0})
        story.hear({"msg": "hello", "status": 0, "keepalive_ms": 4000, "limits": LIMITS})
    places = [index for index, one in enumerate(sent) if one["msg"] == "hello"]
    assert len(places) >= 14 and max(b - a for a, b in itertools.pairwise(places)) < MAX_CACHED_REPLIES // 2
    assert all(sent[place]["open"] == [1, sent[place + 1]["id"]] for place in places)
    assert [one["msg"] for one in sent].count("slow") == 1
    assert story.hear({"msg": "slow", "id": 1, "status": 0, "value": 7}) == [Answered(slow, {"value": 7})]


def test_after_a_reconnect_calls_are_sent_again_with_their_ids(story: Story) -> None:
    for name in "abc":
        story.call(name)
    story.hear({"msg": "b", "id": 2, "status": 0})
    story.said()
    story.lose()
    late = story.call("d")
    assert story.said() == []
    story.enter("t2")
    assert story.opened == [0, 1], "the next gateway is tried"
    _, resume, *calls = story.said()
    assert resume == {"msg": "session.resume", "resume": "t1", "n": 0, "rooms": []}
    assert calls == [{"msg": "a", "id": 1}, {"msg": "c", "id": 3}, {"msg": "d", "id": 4}]
    assert story.hear({"msg": "d", "id": 4, "status": 0}) == [Answered(late, {})]
    story.lose()
    story.enter()
    assert story.said()[1]["resume"] == "t2"


def test_reconnect_backoff_grows_with_each_round_of_the_addresses_up_to_a_limit() -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    waits = []
    for _ in range(18):
        story.lose()
        begun = story.now
        story.wait()
        waits.append(round(story.now - begun, 3))
    assert waits[::2] == [0.05] * 9 and waits[1::2] == [0.05, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 4.0, 4.0]
    assert story.opened == [0, 1] * 9 + [0]
    assert story.machine.last_failure == "broken"


def test_backoff_also_grows_if_gateways_drop_clients_after_login(story: Story) -> None:
    waits = []
    for _ in range(8):
        story.lose()
        begun = story.now
        story.wait()
        waits.append(round(story.now - begun, 3))
        story.enter()
    assert waits[::2] == [0.05] * 4 and waits[1::2] == [0.05, 0.1, 0.2, 0.4]
    story.now += 5
    story.hear({"msg": "ping", "status": 0})
    story.lose()
    assert round(story.machine.deadline - story.now, 3) == 0.05, "this one was good for a while"


@pytest.mark.parametrize("answers", ["nothing", "a connection", "hello"])
def test_a_login_fails_over_from_a_silent_gateway(answers: str) -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    story.now += 1
    if answers != "nothing":
        story.take(story.machine.opened(1, story.now))
    if answers == "hello":
        story.now += 1
        story.hear({"msg": "hello", "status": 0})
    silence = CLIENT_SILENCE_S - (answers == "nothing")
    assert story.give_up() == silence and story.effects[-1] == Disconnect(1)
    assert story.machine.last_failure == "no answer for 4.5 s"
    story.said()
    story.enter()
    assert story.opened == [0, 1] and [sent["msg"] for sent in story.said()] == ["hello", "login"]


def test_a_login_may_take_longer_while_the_gateway_shows_that_it_is_alive() -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(1, story.now))
    begun = story.now
    while story.machine.state is State.ENTERING:
        story.now = min(story.now + 1, story.machine.deadline)
        story.take(story.machine.tick(story.now))
        story.hear({"msg": "keepalive"})
    assert story.now - begun == CLIENT_LOGIN_TIMEOUT_S


def test_the_silence_timeout_grows_if_all_gateways_are_silent() -> None:
    """The network may be slow, and a slow login must eventually succeed."""
    story = Story()
    story.take(story.machine.start(story.now))
    waits = []
    for _ in range(5):
        waits.append(story.give_up())
        story.wait()
    assert waits == [CLIENT_SILENCE_S, CLIENT_SILENCE_S, *[CLIENT_LOGIN_TIMEOUT_S] * 3]
    story.enter()
    story.call("a")
    story.hear({"msg": "a", "id": 1, "status": 0})
    story.call("b")
    assert story.give_up() == CLIENT_SILENCE_S


def test_a_call_fails_over_from_a_silent_gateway(story: Story) -> None:
    story.now += 2  # the timeout starts with the call
    ticket = story.call("a")
    story.said()
    story.now += 1
    story.call("b")  # sending does not reset it
    assert story.give_up() == CLIENT_SILENCE_S - 1
    assert [sent["msg"] for sent in story.said()] == ["b", "ping", "ping"]
    story.enter("t2")
    _, resume, *calls = story.said()
    assert resume["resume"] == "t1" and calls == [{"msg": "a", "id": 1}, {"msg": "b", "id": 2}]
    assert story.hear({"msg": "a", "id": 1, "status": 0}) == [Answered(ticket, {})]


def test_a_slow_call_keeps_its_connection_if_the_gateway_is_alive(story: Story) -> None:
    ticket = story.call("slow")
    while story.now < 130:
        assert story.wait() == []
        assert story.said()[-1] == {"msg": "ping"}
        story.now += 1
        story.hear({"msg": "ping", "status": 0})
    assert story.hear({"msg": "slow", "id": 1, "status": 0}) == [Answered(ticket, {})]


def test_a_gateway_that_sends_a_long_message_is_not_silent() -> None:
    """Bytes arrive without completing a message: first the user's state at login, then a room's."""
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(1, story.now))
    for state in (State.ENTERING, State.READY):
        for _ in range(20):
            story.machine.receiving(story.now)
            assert story.wait() == [] and story.machine.state is state
        story.hear({"msg": "login", "status": 0, "resume": "t"})
        story.call("room.join", room="island")
    story.machine.receiving(story.now - 1)  # before the last message
    assert story.give_up() == CLIENT_SILENCE_S


def test_an_idle_client_sends_a_ping_only_if_no_keepalive_comes(story: Story) -> None:
    for _ in range(3):
        begun = story.now
        assert story.wait() == [] and story.said() == [{"msg": "ping"}]
        assert story.now - begun == 5.5
        story.hear({"msg": "ping", "status": 0})
    story.now += 4.2
    story.hear({"msg": "keepalive"})
    assert story.give_up() == 4 + CLIENT_SILENCE_S
    assert story.said() == [{"msg": "ping"}] * 2


def test_the_ping_interval_grows_with_idle_time(story: Story) -> None:
    story.hear({"msg": "hello", "status": 0, "keepalive_ms": 30_000, "limits": LIMITS})
    for silences in ([6.0, 12.0, 24.0, 31.5, 31.5], [6.0]):
        story.hear({"msg": "told", "n": 1})
        for silence in silences:
            begun = story.now
            assert story.wait() == [] and story.now - begun == silence
            story.hear({"msg": "ping", "status": 0})
    story.hear({"msg": "told", "n": 1})
    assert story.give_up() == 9


def test_silence_s_bounds_the_silence_of_idle_connections_as_well() -> None:
    story = Story(silence_s=1.5)
    story.enter()
    assert story.give_up() == 1.5


def test_in_a_live_room_an_idle_client_notices_silence_soon(story: Story) -> None:
    state = {"msg": "room.shared", "room": "quiz", "all": True, "seq": 0, "key": "ann", "set": {}}
    story.hear({**state, "live": True})
    story.now += 600
    story.hear({"msg": "keepalive"})
    assert story.give_up() == 3
    story.enter("t2")
    story.hear({**state, "live": True})
    story.hear({"msg": "room.left", "room": "quiz", "reason": "closed"})
    assert story.give_up() > 3


def test_a_client_that_was_blocked_sends_pings_before_it_drops_a_connection(story: Story) -> None:
    for busy in (60, 5):  # before the first ping, and while its answer lies there unread
        story.now += busy
        assert story.wait() == [] and story.said() == [{"msg": "ping"}]
    story.hear({"msg": "ping", "status": 0})
    assert story.wait() == [] and story.said() == [{"msg": "ping"}]


def test_retryable_errors_are_retried_while_patience_lasts() -> None:
    hasty, patient = Story(), Story(patience_s=5.0)
    for story in (hasty, patient):
        story.enter()
        story.said()
        story.call("a")
        story.call("b")
        story.said()
        story.hear({"msg": "a", "id": 1, "status": 1, "error": "rate_limited", "retry_after_ms": 300})
        story.hear({"msg": "b", "id": 2, "status": 1, "error": "unavailable"})
    errors = [error.error for error in hasty.errors.values() if isinstance(error, ClientError)]
    assert errors == ["rate_limited", "unavailable"]
    begun = patient.now
    patient.wait()
    assert round(patient.now - begun, 3) == 0.1
    assert patient.said() == [{"msg": "b", "id": 2}], "it may have run: the same id"
    patient.wait()
    assert round(patient.now - begun, 3) == 0.3
    assert patient.said() == [{"msg": "a", "id": 1}]
    patient.now += 5
    patient.hear({"msg": "b", "id": 2, "status": 1, "error": "overloaded", "retry_after_ms": 300})
    assert len(patient.errors) == 1


def test_a_refused_login_ends_the_client() -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(1, story.now))
    story.hear({"msg": "login", "status": 1, "error": "unauthorized", "reason": "no"})
    assert isinstance(story.end, ClientError)
    assert story.machine.deadline == float("inf")


def test_a_login_is_retried_at_the_next_gateway_after_a_retryable_error() -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(1, story.now))
    reply: Message = {"msg": "login", "status": 1, "error": "overloaded", "retry_after_ms": 2000}
    assert story.hear(reply) == [Disconnect(1)]
    begun = story.now
    story.wait()
    assert (round(story.now - begun, 3), story.opened) == (2.0, [0, 1])


@pytest.mark.parametrize("login_again", [False, True])
def test_an_expired_session_ends_the_client_or_is_replaced(login_again: bool) -> None:
    story = Story(login_again=login_again)
    story.enter()
    story.join("hall", 3)
    sent = story.call("a")
    story.lose()
    unsent = story.call("b")
    while story.machine.state is State.WAITING:
        story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.said()
    story.effects.clear()
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired", "reason": "gone"})
    failed = story.errors
    assert isinstance(failed[sent], SessionExpired) and failed[sent].may_have_run
    if not login_again:
        assert isinstance(failed[unsent], SessionExpired) and not failed[unsent].may_have_run
        assert isinstance(story.end, SessionExpired) and story.machine.state is State.OVER
        return
    assert story.said() == [{"msg": "login", "user": "ann"}] and unsent not in failed
    assert LoggedInAgain() in story.hear({"msg": "login", "status": 0, "resume": "t9"})
    join, call = story.said()
    assert join == {"msg": "room.join", "room": "hall", "history": 256, "id": join["id"]}
    assert call["msg"] == "b" and call["id"] > join["id"] > 2
    story.hear({"msg": "room.join", "id": join["id"], "status": 0, "seq": 5})
    assert [story.hear(message("hall", seq)) for seq in (2, 3, 4, 5)] == [
        [],
        [],
        [told("hall", 4)],
        [told("hall", 5)],
    ]


def test_an_exception_in_the_token_function_ends_the_client() -> None:
    story, error = Story(login_again=True), PermissionError("revoked")

    def revoked() -> Message:
        raise error

    story.enter()
    story.lose()
    waiting = story.call("a")
    story.login = revoked
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.said()
    effects = story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
    assert effects == [
        Disconnect(story.attempt),
        Answered(waiting, error),
        StateChanged(State.OVER, error),
    ]
    assert story.said() == []


def test_a_new_session_numbers_its_events_from_one() -> None:
    story = Story(login_again=True)
    story.enter()
    story.hear({"msg": "hit", "n": 1})
    story.hear({"msg": "hit", "n": 2})
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
    story.hear({"msg": "login", "status": 0, "resume": "t9"})
    assert story.hear({"msg": "hit", "n": 1}) == [DirectEvent("hit", 1, {})]


def test_a_postponed_call_is_sent_in_the_next_session() -> None:
    """The error says that the call did not run, so it can be sent again."""
    story = Story(login_again=True, patience_s=60.0)
    story.enter()
    call = story.call("a")
    story.hear({"msg": "a", "id": 1, "status": 1, "error": "rate_limited", "retry_after_ms": 9000})
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.said()
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
    story.hear({"msg": "login", "status": 0, "resume": "t9"})
    again = story.said()[-1]
    assert again["msg"] == "a"
    assert story.hear({**again, "status": 0}) == [Answered(call, {})]


def test_a_new_login_does_not_rejoin_a_room_that_is_being_left(story: Story) -> None:
    story.join("hall", 3)
    ticket = story.call("room.leave", room="hall")
    story.said()
    story.lose()
    story.enter()
    resume, leave = story.said()[1:]
    assert resume["rooms"] == [] and leave["msg"] == "room.leave"
    assert story.hear(message("hall", 4)) == []
    assert story.hear({**leave, "status": 0}) == [Answered(ticket, {"room": "hall"})]
    assert story.session.rooms.get("hall") is None


def test_a_room_that_cannot_be_rejoined_is_reported() -> None:
    story = Story(login_again=True)
    story.enter()
    story.join("hall", 3)
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
    story.hear({"msg": "login", "status": 0, "resume": "t9"})
    number = story.said()[-1]["id"]
    (effect,) = story.hear({"msg": "room.join", "id": number, "status": 1, "error": "forbidden"})
    assert isinstance(effect, RoomLost)


def test_a_failed_rejoin_is_not_reported_to_the_join_that_follows_it() -> None:
    story = Story(login_again=True)
    story.enter()
    ticket = story.call("room.join", room="duel:1")
    joined = {"msg": "room.join", "status": 0, "room": "duel:1", "seq": 0, "key": "bob"}
    story.hear({**joined, "id": story.said()[-1]["id"]})
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
    story.hear({"msg": "login", "status": 0, "resume": "t9"})
    rejoin = story.said()[-1]
    assert story.hear({"msg": "room.join", "id": rejoin["id"], "status": 1, "error": "refused"}) == []
    story.hear({**joined, "id": story.said()[-1]["id"]})
    (answer,) = story.hear({"msg": "room.shared", "room": "duel:1", "seq": 0, "all": True})
    assert answer.ticket == ticket


@pytest.mark.parametrize(("code", "error"), [(4002, SessionReplaced), (4003, SessionKicked)])
@pytest.mark.parametrize("is_websocket", [True, False])
def test_close_codes_that_end_the_client(story: Story, code: int, error: type, is_websocket: bool) -> None:
    call = story.call("a")
    if is_websocket:
        story.lose(code)
    else:
        story.hear({"msg": "goodbye", "code": code, "reason": "so it is"})
    assert type(story.errors[call]) is error and type(story.end) is error


@pytest.mark.parametrize("code", [1012, 1013, 4001])
def test_close_codes_after_which_the_client_reconnects(story: Story, code: int) -> None:
    story.hear({"msg": "goodbye", "code": code, "reason": "elsewhere"})
    assert story.machine.state is State.WAITING
    story.enter()
    assert story.said()[1]["msg"] == "session.resume"


def test_a_call_that_breaks_every_connection_eventually_fails(story: Story) -> None:
    call = story.call("a")
    for _ in range(CLIENT_CONNECTIONS):
        story.lose()
        story.enter()
    error = story.errors[call]
    assert isinstance(error, ClientError) and error.error == "timeout"


def test_closing_logs_out_with_a_timeout(story: Story) -> None:
    call = story.call("a")
    story.said()
    story.take(story.machine.close(story.now))
    assert story.said() == [{"msg": "logout"}] and story.machine.state is State.LEAVING
    story.hear({"msg": "logout", "status": 0})
    assert story.machine.state is State.OVER
    assert isinstance(story.errors[call], SessionClosed)
    deaf = Story()
    deaf.enter()
    deaf.take(deaf.machine.close(deaf.now))
    deaf.wait()
    assert isinstance(deaf.end, SessionClosed)


def test_direct_events_are_delivered_once_and_in_order(story: Story) -> None:
    def event(n: int) -> Message:
        return {"msg": "hit", "n": n, "by": "bob"}

    def heard(n: int) -> DirectEvent:
        return DirectEvent("hit", n, {"by": "bob"})

    assert story.hear(event(1)) == [heard(1)]
    assert story.hear(event(1)) == []
    assert story.hear(event(4)) == [EventsLost(2, 3, Loss.SKIPPED), heard(4)]
    story.lose()
    story.enter()
    assert story.said()[1]["n"] == 4
    assert story.hear({"msg": "session.gap", "from": 5, "to": 9}) == [EventsLost(5, 9, Loss.GONE)]
    assert story.hear(event(10)) == [heard(10)]
    assert story.hear({"msg": "keepalive"}) == []
    assert story.hear({"msg": "from_the_future"}) == [DirectEvent("from_the_future", 0, {})]


def test_a_resume_contains_the_last_seq_of_each_room(story: Story) -> None:
    story.join("hall", 10, history=3)
    assert [story.hear(message("hall", seq)) for seq in (8, 9)] == [[told("hall", 8)], [told("hall", 9)]]
    story.lose()
    story.enter()
    (resume,) = story.said()[1:]
    assert resume["rooms"] == [{"room": "hall", "seq": 9}]
    gap: Message = {"msg": "room.gap", "room": "hall", "from": 10, "to": 12}
    assert story.hear(gap) == [RoomGap("hall", 10, 12, Loss.GONE)]
    assert story.hear(message("hall", 12)) == []
    assert story.hear(message("hall", 13)) == [told("hall", 13)]


def test_events_replayed_during_an_interrupted_join_are_held_until_its_reply(
    story: Story,
) -> None:
    """Events after the join went to the connection that broke. The resume sends them again, perhaps before
    the reply to the join."""
    ticket = story.call("room.join", room="hall", history=2)
    story.said()
    story.lose()
    story.enter()
    resume, again = story.said()[1:]
    assert resume["rooms"] == [] and again == {"msg": "room.join", "room": "hall", "history": 2, "id": 1}
    assert [story.hear(message("hall", seq)) for seq in (3, 4, 5, 6)] == [[], [], [], []]
    assert story.hear({"msg": "room.join", "id": 1, "status": 0, "seq": 5}) == [
        *(told("hall", seq) for seq in (4, 5, 6)),
        Answered(ticket, {"seq": 5}, story.session.rooms["hall"]),
    ]
    assert story.said() == [], "it has run, and runs no second time"
    assert story.hear(message("hall", 7)) == [told("hall", 7)]


def test_history_that_is_not_replayed_is_not_reported_as_a_gap(story: Story) -> None:
    story.hear({"msg": "room.state", "room": "den", "changes": [{"from": "bob", "key": "pos", "value": 1}]})
    story.join("hall", 5)
    for room in ("den", "hall"):  # a plugin has put the user into the first one, where nothing was said yet
        story.join(room, 5, history=3)
        assert story.hear(message(room, 6)) == [told(room, 6)]


def test_a_resume_leaves_out_rooms_that_do_not_fit(story: Story) -> None:
    """The gateway replays their events from the join, and the client drops the duplicates."""
    names = [f"{number:0100}" for number in range(40)]
    for name in names:
        story.join(name, 5)
    story.hear(message(names[-1], 6))
    story.lose()
    story.enter()
    (resume,) = story.said()[1:]
    listed = resume["rooms"]
    assert isinstance(listed, list) and 10 < len(listed) < 30
    assert [story.hear(message(names[-1], seq)) for seq in (6, 7)] == [[], [told(names[-1], 7)]]


def test_messages_of_an_earlier_connection_are_ignored(story: Story) -> None:
    former = story.attempt
    story.lose()
    story.wait()
    assert story.machine.received(former, message("hall", 1), story.now) == []
    assert story.machine.lost(former, "late", story.now) == []
    assert story.machine.state is State.CONNECTING


@pytest.mark.parametrize(
    "hostile",
    [
        {"status": 0, "id": 1, "msg": None},
        {"status": "x", "id": 7},
        {"status": 1, "id": 1, "error": 5, "retry_after_ms": "soon"},
        {"status": 0, "msg": "login", "resume": 5},
        {"status": 0, "msg": "hello", "limits": 5, "keepalive_ms": None},
        {"msg": "room.message", "room": 5, "seq": "x"},
        {"msg": "room.message", "room": "hall", "seq": -1},
        {
            "msg": "room.state",
            "room": "hall",
            "changes": [5, {}, {"from": 1, "key": [], "value": {}}],
            "t": {},
        },
        {"msg": "room.gap", "room": "hall", "from": 9, "to": None},
        {"msg": "session.gap", "from": "a", "to": 2**60},
        {"msg": 5, "n": "x"},
        {},
    ],
)
def test_unexpected_messages_are_tolerated(story: Story, hostile: Message) -> None:
    story.join("hall", 1)
    story.call("a")
    story.hear(hostile)
    story.lose()
    story.enter()
    assert story.machine.state is State.READY


def test_a_late_resume_on_a_dropped_connection_does_not_end_the_session(story: Story) -> None:
    story.lose()
    story.wait()
    story.take(story.machine.opened(story.attempt, story.now))  # this gateway stalls
    story.give_up()
    story.enter("t2")
    replaced = {"msg": "goodbye", "code": 4002, "reason": "replaced"}
    story.hear(replaced)  # it recovers, and runs the resume queued in its socket
    assert story.machine.state is State.WAITING
    story.enter("t3")
    assert story.machine.state is State.READY


def test_rooms_are_rejoined_if_the_next_session_expires_as_well() -> None:
    story = Story(login_again=True)
    story.enter()
    story.join("hall", 3)
    for _ in range(2):
        story.lose()
        story.wait()
        story.take(story.machine.opened(story.attempt, story.now))
        story.hear({"msg": "session.resume", "status": 1, "error": "session_expired"})
        story.said()
        story.hear({"msg": "login", "status": 0, "resume": "t9"})
        assert [asked["msg"] for asked in story.said()] == ["room.join"]


def test_a_client_renews_its_login_before_it_expires() -> None:
    story = Story()
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear({"msg": "login", "status": 0, "user": "ann", "resume": "t", "login_again_s": 1000})

    def renewal(after_s: float) -> Message:
        """The next login renewal."""
        begun = story.now
        while True:
            for message in story.said():
                if "id" in message:
                    assert story.now - begun == pytest.approx(after_s)
                    return message
            story.hear({"msg": "keepalive"})
            story.wait()

    first = renewal(800)
    assert first == {"msg": "login", "user": "ann", "id": 1}
    story.hear({"msg": "login", "id": 1, "status": 1, "error": "unauthorized", "reason": "an old token"})
    assert renewal(30)["id"] == 2, "it tries again"
    story.hear({"msg": "login", "id": 2, "status": 0, "login_again_s": 1})
    story.login = lambda: {"token": [][0]}
    for _ in range(20):
        story.wait()
        story.hear({"msg": "keepalive"})
    assert story.machine.state is State.READY, "an exception ends only a first login"


def test_a_client_with_a_fixed_token_does_not_renew_its_login() -> None:
    story = Story(renews=False)
    story.take(story.machine.start(story.now))
    story.take(story.machine.opened(story.attempt, story.now))
    story.hear({"msg": "login", "status": 0, "resume": "t", "login_again_s": 0})
    story.wait()
    assert all("id" not in message for message in story.said())


def test_attempts_in_a_tunnel_follow_each_other_without_backoff() -> None:
    story = Story()
    story.enter()
    for _ in range(20):
        assert story.give_up() <= 10
        assert story.machine.deadline - story.now < 0.1
        story.wait()


@pytest.mark.parametrize(("tick_hz", "is_live"), [(20, True), (0.1, False)])
def test_a_room_that_rarely_ticks_lets_the_client_idle(tick_hz: float, is_live: bool) -> None:
    story = Story()
    story.enter()
    story.hear({"msg": "room.shared", "room": "farm", "all": True, "key": "ann", "tick_hz": tick_hz})
    assert (story.give_up() == 3) is is_live


def test_a_token_is_requested_again_if_it_never_arrives_or_has_aged() -> None:
    story = Story()
    asked: list[float] = []
    story.login = lambda: asked.append(story.now)
    story.take(story.machine.start(story.now))
    for _ in range(2):
        story.take(story.machine.opened(story.attempt, story.now))
        story.lose()
        story.wait()
    story.take(story.machine.token_arrived({"token": "aged"}, story.now))
    story.now += 31
    story.take(story.machine.opened(story.attempt, story.now))
    assert asked == [100, 130, 191] and {message["msg"] for message in story.said()} == {"hello"}


def test_an_asynchronous_token_renews_the_login_on_the_same_connection(story: Story) -> None:
    story.take(story.machine.token_arrived({"token": "fresh"}, story.now))
    assert story.said() == [{"msg": "login", "token": "fresh", "user": "ann", "id": 1}]
    assert story.machine.state is State.READY
    assert story.effects == []


def test_a_failure_to_get_a_token_for_a_renewal_keeps_the_session(story: Story) -> None:
    story.take(story.machine.token_arrived(OSError("the site is down"), story.now))
    assert story.machine.state is State.READY
    assert story.said() == []
