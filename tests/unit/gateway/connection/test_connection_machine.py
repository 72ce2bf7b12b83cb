"""The machine of one connection: from its first bytes to its end."""

from __future__ import annotations

from math import inf
from typing import Any

import orjson
import pytest

from connserver.auth.resume_tokens import hashed
from connserver.cluster.messages import RequestKind
from connserver.limits import MAX_CACHED_REPLIES, Limits
from connserver.protocol.encodings import Encoding
from connserver.protocol.ids import even_groups
from connserver.protocol.model import Message, unpack
from connserver.runtime.clock import ClusterClock
from gateway.authentication import Anonymous, Authenticator
from gateway.connection.before_login import GatewayContext
from gateway.connection.connection_machine import (
    CLOSE_GRACE_S,
    FRAMES_PER_TURN,
    HALF_CLOSED,
    LOGIN_RETRY_S,
    MAX_LOGIN_ATTEMPTS,
    MIN_PAUSE_S,
    REPLY_TIMEOUT_S,
    ConnectionMachine,
    Received,
    overloaded,
)
from gateway.connection.effects import (
    AssignGroup,
    CloseConnection,
    ConnectionEffect,
    ContinueSoon,
    Forward,
    Pause,
    SendKeepalive,
    SendMessages,
    TimeOutRequests,
    Write,
)
from gateway.connection.frames import Close, Refuse, Send
from gateway.connection.states import Availability, ConnectionState
from gateway.routing import home_of_connection, home_of_user
from tests.support.gateway_connection import Passwords

GROUPS = 8
ADDRESS = "203.0.113.7"
WALL = 1_800_000_000.5
FAST = Limits(messages_per_s=100_000, bytes_per_s=1 << 30)


class Story:
    """A connection, with its number of unanswered requests."""

    def __init__(
        self,
        *,
        limits: Limits = FAST,
        who: Authenticator | None = None,
        encoding: Encoding | None = Encoding.JSON,
    ) -> None:
        who = who or Anonymous(lambda: "0badcafe")
        self.context = GatewayContext(
            limits, even_groups(GROUPS), 30_000, who, lambda: WALL, clock=ClusterClock(lambda: WALL, float)
        )
        self.machine = ConnectionMachine(5, self.context, 0.0)
        self.machine.address = ADDRESS
        self.now = 0.0
        self.in_flight = 0
        self.worker = Availability.AVAILABLE
        self.group = -1
        if encoding is not None:
            assert self.machine.detected(encoding) == []

    def receives(self, *received: Received | dict[str, Any]) -> list[ConnectionEffect]:
        self.machine.backlog += [orjson.dumps(item) if isinstance(item, dict) else item for item in received]
        return self.works()

    def works(self) -> list[ConnectionEffect]:
        effects = self.machine.process(self.context, self.now, self.in_flight, self.worker)
        for effect in effects:
            if isinstance(effect, AssignGroup):
                assert self.in_flight == 0
                self.group = effect.group
            elif isinstance(effect, Forward):
                self.in_flight += len(effect.items)
        self.machine.check_invariants()
        return effects

    def is_answered(self, count: int = 1) -> list[ConnectionEffect]:
        self.in_flight -= count
        return self.works()

    def logs_in(self) -> None:
        self.receives({"msg": "login", "user": "ann"})
        self.machine.bound()
        self.in_flight = 0

    def check_deadlines(self, **known: Any) -> tuple[list[ConnectionEffect], float]:
        known = {"unfinished": None, "oldest": inf, "sent": 0.0, **known}
        result = self.machine.check_deadlines(self.context, self.now, **known)
        self.machine.check_invariants()
        return result


def answers(effects: list[ConnectionEffect]) -> list[Message]:
    return [message for effect in effects if isinstance(effect, SendMessages) for message in effect.messages]


def forwarded(effects: list[ConnectionEffect]) -> list[tuple[int, Message]]:
    return [
        (kind, unpack(body))
        for effect in effects
        if isinstance(effect, Forward)
        for kind, body in effect.items
    ]


def ends(effects: list[ConnectionEffect]) -> list[tuple[int, bool]]:
    return [(effect.code, effect.send_goodbye) for effect in effects if isinstance(effect, CloseConnection)]


# --- before login -----------------------------------------------------------------------------------------


def test_hello_ping_and_time_are_answered_at_once() -> None:
    story = Story()
    effects = story.receives(
        {"msg": "hello", "protocol": 3, "id": "a"},
        {"msg": "ping", "id": 7, "x": [1, None], "status": 5},
        {"msg": "time"},
    )
    hello, ping, time = answers(effects)
    assert hello["msg"] == "hello" and hello["id"] == "a" and hello["status"] == 0
    assert hello["protocol"] == 1 and hello["keepalive_ms"] == 30_000 and hello["time_ms"] == int(WALL * 1000)
    assert ping == {"msg": "ping", "id": 7, "status": 0, "x": [1, None]}
    assert time == {"msg": "time", "status": 0, "time": WALL}
    assert len(effects) == 1 and story.machine.state is ConnectionState.OPEN


def test_the_time_for_clients_does_not_jump_with_the_system_clock() -> None:
    story = Story()
    story.context.wall = lambda: WALL + 30
    hello, time = answers(story.receives({"msg": "hello"}, {"msg": "time"}))
    assert hello["time_ms"] == int(WALL * 1000) and time["time"] == WALL


def test_an_invalid_protocol_version_is_refused() -> None:
    for wrong in (0, -1, "x", 1.5, None):
        (reply,) = answers(Story().receives({"msg": "hello", "protocol": wrong, "id": 1}))
        assert reply["error"] == "bad_argument" and reply["id"] == 1 and "protocol" in str(reply["reason"])


def test_login_is_forwarded_to_the_users_group_without_the_token() -> None:
    story = Story(who=Passwords())
    effects = story.receives({"msg": "login", "user": "ann", "token": "ann's", "id": 1})
    assert story.group == home_of_user("ann", even_groups(GROUPS))
    assert forwarded(effects) == [
        (
            RequestKind.LOGIN,
            {
                "user": "ann",
                "roles": ["gm"],
                "claims": {"name": "Ann"},
                "next": story.context.secrets.digest(5),
                "arrived": WALL,
                "encoding": int(Encoding.JSON),
                "address": ADDRESS,
                "message": {"msg": "login", "user": "ann", "id": 1},
            },
        )
    ]
    story.machine.bound()
    assert story.machine.state is ConnectionState.BOUND


def test_a_login_waits_for_keys_and_what_follows_waits_behind_it() -> None:
    who = Passwords()
    who.knows = False
    story = Story(who=who)
    login = {"msg": "login", "token": "ann's", "id": 1}
    effects = story.receives({"msg": "ping"}, login, {"msg": "world.look", "id": 2})
    assert len(answers(effects)) == 1 and effects[-1] == Pause(LOGIN_RETRY_S) and not forwarded(effects)
    assert story.works() == [Pause(LOGIN_RETRY_S)]
    who.knows = True
    assert [kind for kind, _ in forwarded(story.works())] == [RequestKind.LOGIN, RequestKind.CALL]


def test_a_call_before_login_is_refused() -> None:
    story = Story(who=Passwords())
    (reply,) = answers(story.receives({"msg": "chat.say", "id": 9}))
    assert reply["error"] == "unauthorized" and reply["msg"] == "chat.say" and reply["id"] == 9
    assert story.machine.state is ConnectionState.OPEN


def test_the_first_call_logs_in_where_login_is_implicit() -> None:
    story = Story()
    effects = story.receives({"msg": "chat.say", "id": 9}, {"msg": "ping"})
    kinds = [kind for kind, _ in forwarded(effects)]
    assert kinds == [RequestKind.LOGIN, RequestKind.CALL, RequestKind.CALL]
    login = forwarded(effects)[0][1]
    assert login["user"] == "guest-0badcafe" and "message" not in login
    assert story.group == home_of_user("guest-0badcafe", even_groups(GROUPS))


def test_logout_without_a_session_creates_none() -> None:
    story = Story()
    (reply,) = answers(story.receives({"msg": "logout"}))
    assert reply["error"] == "unauthorized" and story.machine.state is ConnectionState.OPEN


def test_methods_before_login_delays_the_messages_behind_it() -> None:
    story = Story()
    effects = story.receives({"msg": "methods", "id": 1}, {"msg": "login", "user": "ann"})
    assert forwarded(effects) == [(RequestKind.CALL, {"msg": "methods", "id": 1})]
    assert story.group == home_of_connection(5, even_groups(GROUPS))
    assert story.works() == []
    effects = story.is_answered()
    assert story.group == home_of_user("ann", even_groups(GROUPS))
    assert [kind for kind, _ in forwarded(effects)] == [RequestKind.LOGIN]


def test_resume_is_forwarded_to_the_sessions_group_with_integers() -> None:
    story = Story(encoding=Encoding.CLASSIC, who=Passwords())
    token = "8000000000000100.secret"
    effects = story.receives(
        f"msg:session.resume\nid:4\nresume:{token}\nn:17\nrooms.0.room:lobby\nrooms.0.seq:250".encode()
    )
    assert story.group == GROUPS // 2
    ((kind, body),) = forwarded(effects)
    assert kind == RequestKind.RESUME
    assert body == {
        "resume": hashed(token),
        "next": story.context.secrets.digest(5),
        "n": 17,
        "rooms": [{"room": "lobby", "seq": 250}],
        "encoding": int(Encoding.CLASSIC),
        "address": ADDRESS,
        "message": {"msg": "session.resume", "id": 4},
    }


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"resume": "nonsense"}, "session_expired"),
        ({"resume": 7}, "session_expired"),
        ({}, "session_expired"),
        ({"resume": "8000000000000100.s", "n": "many"}, "bad_argument"),
        ({"resume": "8000000000000100.s", "n": -1}, "bad_argument"),
        ({"resume": "8000000000000100.s", "rooms": [{"room": "a", "seq": -1}]}, "bad_argument"),
        ({"resume": "8000000000000100.s", "rooms": "lobby"}, "bad_argument"),
        ({"resume": "8000000000000100.s", "rooms": [{"seq": 1}]}, "bad_argument"),
        ({"resume": "8000000000000100.s", "rooms": [{"room": "a", "seq": {}}]}, "bad_argument"),
    ],
)
def test_an_invalid_resume_is_refused_by_the_gateway(fields: dict[str, Any], error: str) -> None:
    story = Story()
    (reply,) = answers(story.receives({"msg": "session.resume", **fields}))
    assert reply["error"] == error and story.machine.state is ConnectionState.OPEN


def test_a_later_login_goes_to_the_session_with_what_its_token_says() -> None:
    who = Passwords()
    story = Story(who=who)
    story.receives({"msg": "login", "user": "ann", "token": "ann's"})
    story.machine.bound()
    story.in_flight = 0
    again = {"msg": "login", "user": "ann", "roles": ["admin"], "id": 1}
    ((kind, refused),) = forwarded(story.receives({**again, "token": "bob's"}))
    assert kind == RequestKind.REJECTED and refused["error"] == "unauthorized"
    who.knows = False
    effects = story.receives({**again, "token": "ann's"}, {"msg": "ping", "id": 2})
    assert forwarded(effects) == [] and any(isinstance(effect, Pause) for effect in effects)
    who.knows = True
    login, ping = forwarded(story.works())
    assert login == (
        RequestKind.CALL,
        {
            "msg": "login",
            "id": 1,
            "user": "ann",
            "roles": ["gm"],
            "claims": {"name": "Ann"},
            "address": ADDRESS,
        },
    )
    assert ping[1]["id"] == 2


def test_too_many_refused_logins_close_the_connection() -> None:
    story = Story(who=Passwords())
    for _ in range(MAX_LOGIN_ATTEMPTS - 1):
        assert ends(story.receives({"msg": "login", "token": "guess"})) == []
    effects = story.receives({"msg": "login", "token": "guess"}, {"msg": "login", "token": "ann's"})
    assert [reply["error"] for reply in answers(effects)] == ["unauthorized"]
    assert ends(effects) == [(1008, True)] and forwarded(effects) == []
    assert story.machine.is_closed


def test_a_login_refused_by_the_worker_can_be_repeated() -> None:
    story = Story()
    story.receives({"msg": "login", "user": "nobody"})
    assert story.machine.login_refused(1.0) == []
    story.in_flight = 0
    assert story.machine.state is ConnectionState.OPEN
    assert [kind for kind, _ in forwarded(story.receives({"msg": "login", "user": "ann"}))] == [
        RequestKind.LOGIN
    ]


def test_a_refused_connection_gets_its_error_once_the_encoding_is_known() -> None:
    story = Story(encoding=None)
    story.machine.refuse(overloaded("too many"))
    effects = story.machine.detected(Encoding.JSON)
    assert answers(effects) == [
        {"msg": "error", "status": 1, "error": "overloaded", "reason": "too many", "retry_after_ms": 1000}
    ]
    assert ends(effects) == [(1013, False)] and story.machine.ignores_input


def test_a_connection_over_the_limit_of_its_address_can_resume_a_session() -> None:
    token = f"{1:016x}.secret"
    for said, served in ((["hello", "session.resume"], True), (["hello", "login"], False), (["ping"], False)):
        story = Story(encoding=None)
        story.machine.refuse(overloaded("too many"), but_resumes=True)
        assert story.machine.detected(Encoding.JSON) == []
        effects = story.receives(*({"msg": name, "resume": token} for name in said))
        assert len(forwarded(effects)) == served and ends(effects) == ([] if served else [(1013, False)])


def test_a_connection_can_be_sent_elsewhere_once_the_encoding_is_known() -> None:
    story = Story(encoding=None)
    story.machine.refuse(CloseConnection(1012, "elsewhere", send_goodbye=True))
    effects = story.machine.detected(Encoding.XML)
    assert answers(effects) == [] and ends(effects) == [(1012, True)]


# --- bound ------------------------------------------------------------------------------------------------


def test_after_login_everything_is_forwarded_in_order() -> None:
    story = Story()
    story.logs_in()
    effects = story.receives({"msg": "hello"}, b'{"msg":}', {"msg": "ping", "id": 2})
    assert len(effects) == 1
    kinds = forwarded(effects)
    assert [kind for kind, _ in kinds] == [RequestKind.CALL, RequestKind.REJECTED, RequestKind.CALL]
    rejected = kinds[1][1]
    assert rejected["msg"] == "error" and rejected["status"] == 1 and rejected["error"] == "bad_message"
    assert kinds[2][1] == {"msg": "ping", "id": 2}


def test_a_bare_ping_is_answered_here_if_nothing_else_is_unanswered() -> None:
    story = Story()
    story.logs_in()
    ping = {"msg": "ping"}
    assert SendMessages([{"msg": "ping", "status": 0}]) in story.receives(ping)
    assert story.in_flight == 0
    story.receives({"msg": "ping", "id": 1}, ping)
    assert story.in_flight == 2, "replies come in order"
    story.is_answered(2)
    story.worker = Availability.UNAVAILABLE
    story.receives(ping)
    assert story.in_flight == 1, "a client leaves a gateway without a worker"


def test_an_invalid_message_before_login_is_refused_by_the_gateway() -> None:
    story = Story()
    (reply,) = answers(story.receives(b'{"msg":}'))
    assert reply["error"] == "bad_message" and story.machine.state is ConnectionState.OPEN


def test_the_refusal_of_an_invalid_message_has_its_msg_and_id() -> None:
    bad = b'{"msg":"ping","id":41,"text":"a\x0bb"}'
    story = Story()
    (reply,) = answers(story.receives(bad))
    assert (reply["msg"], reply["id"], reply["error"]) == ("ping", 41, "bad_message")
    story.logs_in()
    cut = Refuse("too_large", "too long", close=True, data=b'{"msg":"say","id":42,"text":"aaaa')
    (kind, reply), (_, other) = forwarded(story.receives(bad, cut))
    assert (kind, reply["msg"], reply["id"], reply["error"]) == (
        RequestKind.REJECTED,
        "ping",
        41,
        "bad_message",
    )
    assert (other["msg"], other["id"], other["error"]) == ("say", 42, "too_large")


def test_an_unreadable_message_closes_after_earlier_ones_are_answered() -> None:
    story = Story()
    story.logs_in()
    effects = story.receives({"msg": "a"}, Refuse("too_large", "too long", close=True))
    assert [kind for kind, _ in forwarded(effects)] == [RequestKind.CALL, RequestKind.REJECTED]
    assert ends(effects) == []
    assert ends(story.is_answered()) == []
    assert ends(story.is_answered()) == [(1009, False)]


def test_half_closing_waits_for_every_answer() -> None:
    story = Story()
    story.logs_in()
    effects = story.receives({"msg": "a"}, {"msg": "b"}, HALF_CLOSED)
    assert len(forwarded(effects)) == 2 and ends(effects) == []
    assert story.is_answered() == []
    assert ends(story.is_answered()) == [(1000, False)]


def test_half_closing_with_nothing_open_closes_at_once() -> None:
    story = Story()
    assert ends(story.receives({"msg": "ping"}, HALF_CLOSED)) == [(1000, False)]


def test_a_close_frame_closes_at_once_after_bytes_written_before() -> None:
    story = Story()
    story.logs_in()
    effects = story.receives({"msg": "a"}, Send(b"close frame"), Close(1000, "bye"), {"msg": "b"})
    assert [type(effect) for effect in effects] == [Forward, Write, CloseConnection]
    assert len(forwarded(effects)) == 1
    assert story.receives({"msg": "c"}) == [] and story.machine.backlog == []


def test_the_clients_close_frame_is_answered_after_its_requests_but_soon() -> None:
    leaving = Close(1000, "bye", by_client=True)
    story = Story()
    assert [type(effect) for effect in story.receives({"msg": "ping"}, leaving)] == [
        SendMessages,
        CloseConnection,
    ]
    for answered in (True, False):
        story = Story()
        story.logs_in()
        assert ends(story.receives({"msg": "a"}, leaving)) == []
        assert story.check_deadlines(oldest=0.0)[1] <= CLOSE_GRACE_S
        story.now = CLOSE_GRACE_S
        assert ends(story.is_answered() if answered else story.check_deadlines(oldest=0.0)[0]) == [
            (1000, False)
        ]


def test_draining_answers_received_messages_and_sends_goodbye() -> None:
    story = Story()
    story.logs_in()
    story.receives({"msg": "a"})
    story.machine.drain(CloseConnection(1012, "stopping", send_goodbye=True))
    assert story.machine.ignores_input and story.works() == []
    assert ends(story.is_answered()) == [(1012, True)]


# --- bounds -----------------------------------------------------------------------------------------------


def test_messages_per_turn_are_limited() -> None:
    story = Story()
    story.logs_in()
    many = [{"msg": "a", "id": number} for number in range(FRAMES_PER_TURN + 1)]
    effects = story.receives(*many)
    assert len(forwarded(effects)) == FRAMES_PER_TURN and ContinueSoon() in effects
    story.in_flight = 0
    effects = story.works()
    assert [body["id"] for _, body in forwarded(effects)] == [
        FRAMES_PER_TURN
    ] and ContinueSoon() not in effects


def test_bytes_per_turn_are_limited() -> None:
    story = Story()
    story.logs_in()
    big = {"msg": "a", "text": "x" * 40_000}
    effects = story.receives(big, big, big)
    assert len(forwarded(effects)) == 2 and ContinueSoon() in effects


def test_messages_over_the_rate_wait_and_are_not_lost() -> None:
    story = Story(limits=Limits(messages_per_s=10, burst=1, bytes_per_s=1 << 30))
    story.logs_in()
    effects = story.receives(*[{"msg": "a", "id": number} for number in range(11)])
    assert len(forwarded(effects)) == 9  # the login was the first of ten
    (hold,) = [effect for effect in effects if isinstance(effect, Pause)]
    assert hold.seconds == pytest.approx(0.1)
    story.in_flight = 0
    seen = [body["id"] for _, body in forwarded(effects)]
    for _ in range(2):
        story.now += hold.seconds + 0.001
        seen += [body["id"] for _, body in forwarded(story.works())]
    assert seen == list(range(11))


def test_the_rate_applies_before_login() -> None:
    story = Story(limits=Limits(messages_per_s=10, burst=1, bytes_per_s=1 << 30))
    effects = story.receives(*[{"msg": "ping", "id": number} for number in range(15)])
    assert [reply["id"] for reply in answers(effects)] == list(range(10))
    assert [effect.seconds for effect in effects if isinstance(effect, Pause)] == [pytest.approx(0.1)]


def test_a_pause_is_never_shorter_than_a_loop_can_wait() -> None:
    story = Story(limits=Limits(messages_per_s=10_000, burst=1, bytes_per_s=1 << 30))
    story.logs_in()
    story.machine.allowance.messages = 0.5
    assert story.receives({"msg": "a"}) == [Pause(MIN_PAUSE_S)]


def test_bytes_over_the_allowance_pause_the_client() -> None:
    story = Story(limits=Limits(messages_per_s=1000, bytes_per_s=100, burst=1))
    story.logs_in()
    story.machine.allowance.bytes -= 250
    effects = story.receives({"msg": "a"})
    assert len(forwarded(effects)) == 1
    assert [round(effect.seconds, 3) for effect in effects if isinstance(effect, Pause)] == [1.5]


def test_requests_in_flight_are_limited_to_the_kept_replies() -> None:
    story = Story(limits=Limits(requests_in_flight=1_000, messages_per_s=100_000, bytes_per_s=1 << 30))
    story.logs_in()
    story.machine.backlog += [b'{"msg":"a"}'] * (MAX_CACHED_REPLIES + 10)
    while ContinueSoon() in story.works():
        pass
    assert story.in_flight == MAX_CACHED_REPLIES and len(story.machine.backlog) == 10
    assert len(forwarded(story.is_answered(3))) == 3


def test_without_a_worker_requests_above_the_limit_are_refused() -> None:
    story = Story(limits=Limits(requests_in_flight=2, messages_per_s=1000))
    story.logs_in()
    story.worker = Availability.UNAVAILABLE
    effects = story.receives({"msg": "a"}, {"msg": "b"}, {"msg": "c", "id": 3}, b"{")
    assert [body["msg"] for _, body in forwarded(effects)] == ["a", "b"]
    overload, bad = answers(effects)
    assert overload["id"] == 3 and overload["error"] == "overloaded" and overload["retry_after_ms"] == 1000
    assert bad["error"] == "bad_message"


def test_an_overloaded_worker_gets_no_more_requests() -> None:
    story = Story()
    story.logs_in()
    story.worker = Availability.OVERLOADED
    (reply,) = answers(story.receives({"msg": "a", "id": 1}))
    assert reply["error"] == "overloaded"


# --- time -------------------------------------------------------------------------------------------------


def test_a_client_without_login_times_out_with_an_error() -> None:
    story = Story(limits=Limits(login_ms=5_000))
    assert story.check_deadlines() == ([], 5.0)
    story.now = 5.0
    effects, _ = story.check_deadlines()
    assert [reply["error"] for reply in answers(effects)] == ["timeout"]
    assert ends(effects) == [(1008, False)]


def test_a_silent_client_times_out_without_a_message() -> None:
    story = Story(encoding=None)
    story.now = 5.0
    effects, _ = story.check_deadlines()
    assert answers(effects) == [] and ends(effects) == [(1008, False)]


def test_the_login_timeout_does_not_run_while_a_worker_decides() -> None:
    story = Story()
    story.receives({"msg": "login", "user": "ann"})
    story.now = 9.0
    assert story.check_deadlines(oldest=0.0)[0] == []
    story.machine.login_refused(9.0)
    story.in_flight = 0
    assert story.check_deadlines() == ([], 14.0)


def test_an_incomplete_message_times_out() -> None:
    story = Story(limits=Limits(message_ms=10_000))
    story.logs_in()
    assert story.check_deadlines(unfinished=3.0) == ([], 13.0)
    story.now = 13.0
    effects, _ = story.check_deadlines(unfinished=3.0, sent=12.0)
    assert [reply["error"] for reply in answers(effects)] == ["timeout"]
    assert ends(effects) == [(1008, False)]


def test_an_unfinished_message_is_named_also_if_it_is_the_login() -> None:
    refusal = Refuse("bad_message", "no end", close=True, data=b'{"msg":"login","id":7,"user":"ann"}')
    story = Story(limits=Limits(login_ms=5_000))
    story.now = 5.0
    effects, _ = story.check_deadlines(unfinished=0.0, refusal=refusal)
    (reply,) = answers(effects)
    assert (reply["msg"], reply["id"], reply["error"], reply["reason"]) == ("login", 7, "timeout", "no end")
    assert ends(effects) == [(1008, False)]


def test_a_keepalive_is_sent_only_if_nothing_else_was() -> None:
    story = Story()
    story.logs_in()
    story.now = 29.0
    assert story.check_deadlines(sent=0.0) == ([], 30.0)
    story.now = 30.0
    assert story.check_deadlines(sent=0.0) == ([SendKeepalive()], 60.0)
    assert story.check_deadlines(sent=10.0) == ([], 40.0)


def test_a_waiting_client_gets_keepalives_if_it_has_asked_for_them() -> None:
    story = Story()
    assert answers(story.receives({"msg": "hello", "waiting_ms": "soon"}))[0]["error"] == "bad_argument"
    story.receives({"msg": "hello", "waiting_ms": 10})  # a second is the minimum
    story.receives({"msg": "login", "user": "ann"})
    story.now = 4.0
    assert story.check_deadlines(oldest=0.0, sent=3.5) == ([], 4.5)
    story.now = 6.0
    assert story.check_deadlines(oldest=0.0, sent=3.5) == ([], 30.0), "another gateway may be faster"
    story.machine.bound()
    story.now = 20.0
    assert story.check_deadlines(oldest=0.0, sent=18.0) == ([SendKeepalive()], 21.0)
    assert story.check_deadlines(unfinished=15.0, sent=19.5) == ([], 20.5)
    assert story.check_deadlines(sent=18.0) == ([], 48.0)


def test_a_login_waits_for_as_long_as_its_group_has_a_worker() -> None:
    story = Story()
    story.receives({"msg": "hello", "waiting_ms": 1000}, {"msg": "login", "user": "ann"})
    story.now = 500.0
    assert story.check_deadlines(oldest=0.0, sent=499.0, is_served=True) == ([SendKeepalive()], 501.0)
    story.now = 502.0  # during a failover
    assert story.check_deadlines(oldest=0.0, sent=500.0) == ([SendKeepalive()], 503.0)
    story.now = 500.0 + REPLY_TIMEOUT_S
    assert TimeOutRequests() in story.check_deadlines(oldest=0.0, sent=505.0)[0]


def test_a_client_that_waits_in_line_gets_few_keepalives_once_it_knows() -> None:
    story = Story()
    story.receives({"msg": "hello", "waiting_ms": 1000, "line": True}, {"msg": "login", "user": "ann"})
    story.now = 2.0
    assert story.check_deadlines(oldest=0.0, sent=1.0, is_served=True) == ([SendKeepalive()], 3.0)
    story.now = 3.0
    assert story.check_deadlines(oldest=0.0, sent=2.5, is_served=True) == ([SendKeepalive(True)], 13.0)
    story.now = 13.0
    assert story.check_deadlines(oldest=0.0, sent=3.0) == ([SendKeepalive(True)], 23.0)
    story.machine.bound()
    story.now = 14.0
    assert story.check_deadlines(oldest=13.5, sent=13.0, is_served=True) == ([SendKeepalive()], 15.0)


@pytest.mark.parametrize(
    ("line", "waited_s", "closes"), [(True, 0, True), (False, 2, True), (False, 0, False)]
)
def test_the_end_of_a_stream_gives_up_a_login_that_has_waited(line, waited_s, closes) -> None:
    story = Story()
    story.receives({"msg": "hello", "line": line}, {"msg": "login", "user": "ann"})
    story.now = waited_s
    story.check_deadlines(oldest=0.0, is_served=True)
    story.receives(HALF_CLOSED)
    assert story.machine.is_closed == closes


def test_an_unanswered_request_times_out() -> None:
    story = Story()
    story.logs_in()
    story.now = REPLY_TIMEOUT_S + 2
    assert story.check_deadlines(oldest=2.5, sent=20.0) == ([], REPLY_TIMEOUT_S + 2.5)
    assert TimeOutRequests() in story.check_deadlines(oldest=2.0, sent=20.0)[0]


def test_an_event_outside_the_table_is_a_bug() -> None:
    story = Story()
    with pytest.raises(AssertionError, match="detected in state open"):
        story.machine.detected(Encoding.XML)


def test_a_client_keeps_waiting_for_a_worker_in_a_debugger() -> None:
    story = Story()
    story.context.workers_may_pause = True
    story.logs_in()
    story.machine.waiting_s, story.now = 1.0, 120.0
    assert story.check_deadlines(oldest=2.0, sent=119.0) == ([SendKeepalive()], 121.0)
    assert story.check_deadlines(sent=119.0) == ([SendKeepalive()], 121.0)
