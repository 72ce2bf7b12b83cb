"""Workers' outputs: which connection gets them, and what they change."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from connserver.auth.resume_tokens import hashed
from connserver.cluster.messages import OutputKind, Outputs, RequestKind, RouteEntry, StreamOpened
from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.encodings import Encoding
from connserver.protocol.ids import even_groups
from connserver.protocol.model import Message, pack, unpack
from gateway.authentication import Anonymous
from gateway.binding import Binding
from gateway.connection.before_login import GatewayContext
from gateway.connection.connection_machine import ConnectionMachine
from gateway.connection.delivery import Broadcast, LatestChanges
from gateway.connection.effects import AssignGroup, CloseConnection, ConnectionEffect, Forward
from gateway.connection.states import ConnectionState
from gateway.distribution import Counts, Distribution
from gateway.input_router import InputRouter
from gateway.routing import home_of_user
from gateway.worker_link import WorkerLink

REPLY, EVENT, BOUND, CLOSE, VOLATILE = (
    OutputKind.REPLY,
    OutputKind.EVENT,
    OutputKind.BOUND,
    OutputKind.CLOSE,
    OutputKind.VOLATILE,
)
CONTEXT = GatewayContext(Limits(), even_groups(2), 30_000, Anonymous(lambda: "0badcafe"), lambda: 0.0)
SESSION = "00000000000001"


class Listener:
    """Stands for a client connection and its writer, and records what is sent to it."""

    def __init__(self, number: int, link: WorkerLink | None) -> None:
        self.number = number
        self.machine = ConnectionMachine(number, CONTEXT, 0.0)
        self.machine.detected(Encoding.JSON)
        self.writer = self
        self.latest = LatestChanges()
        self.is_blocked = False
        self.sent: list[Message] = []
        self.closes: list[CloseConnection] = []
        self.forwarded: list[AssignGroup | Forward] = []
        self.worked = 0
        self.binding: Binding | None = None
        if link is not None:
            self.binding = Binding(number)
            link.add_binding(self.binding)

    def send(self, message: Message) -> None:
        self.sent.append(message)

    def send_broadcast(self, broadcast: Broadcast) -> None:
        self.sent.append(broadcast.message)

    def keep_volatile(self, broadcast: Broadcast) -> None:
        self.latest.keep(broadcast)

    def perform(self, effects: list[ConnectionEffect]) -> None:
        self.closes += [effect for effect in effects if isinstance(effect, CloseConnection)]
        self.forwarded += [effect for effect in effects if isinstance(effect, AssignGroup | Forward)]

    def close(self, effect: CloseConnection) -> None:
        self.closes.append(effect)

    def bound(self) -> None:
        self.machine.bound()

    def process_soon(self) -> None:
        self.worked += 1


class World:
    """The links of two groups. Connections 1 and 2 use group 0, connection 3 uses group 1, connection 4 uses
    none."""

    def __init__(self) -> None:
        self.links = [WorkerLink(group, "gw", 7, "d", 0.0) for group in range(2)]
        for link in self.links:
            link.set_route(RouteEntry(link.group, 0, 1, 1, 0, 1, "n1", "ipc://x", [], "ready", ""), 0.0)
            link.receive(StreamOpened(1, attempt=link.attempt), 0.0)
        homes = {1: self.links[0], 2: self.links[0], 3: self.links[1], 4: None}
        self.clients = {number: Listener(number, link) for number, link in homes.items()}
        loop: Any = SimpleNamespace(time=lambda: 0.0)
        inputs = InputRouter(loop, self.links, CONTEXT, lambda group: None)
        self.distribution = Distribution(
            loop, self.clients, self.clients, self.links, Counts(), CONTEXT, inputs
        )  # type: ignore[arg-type]

    def client(self, number: int) -> tuple[Listener, Binding]:
        client = self.clients[number]
        assert client.binding is not None
        return client, client.binding

    def asks(self, number: int, kind: int = RequestKind.CALL, **fields: Any) -> None:
        _, binding = self.client(number)
        self.links[binding.group].add_requests(binding, [(kind, pack(fields))], 0.0)

    def logs_in(self, number: int, *, implicit: bool = False) -> None:
        client, _ = self.client(number)
        client.machine._step("login")
        message = {} if implicit else {"message": {"msg": "login", "id": 1}}
        self.asks(number, RequestKind.LOGIN, user="ann", **message)

    def says(self, group: int, *items: tuple[list[int], int, int, Message]) -> None:
        targets, kinds, answers, messages = zip(*items, strict=True)
        bodies = [pack(message) for message in messages]
        outputs = Outputs(1, 1, 0, 0, 0, list(targets), [int(kind) for kind in kinds], list(answers), bodies)
        self.distribution.outputs(self.links[group], outputs)
        for link in self.links:
            link.check_invariants()


def bound_body(session: int = 1, secret: str = "s") -> Message:
    return {
        "session": "",
        "user": "ann",
        "roles": ["gm"],
        "oid": "",
        "resume": f"{SESSION}{session:02}.{secret}",
    }


def test_a_reply_is_sent_once_even_if_two_workers_send_it() -> None:
    world = World()
    client, binding = world.client(1)
    world.asks(1, msg="a")
    answer: Message = {"msg": "a", "status": 0}
    world.says(1, ([1], REPLY, 1, answer))
    world.says(0, ([1], REPLY, 1, answer), ([1], REPLY, 2, answer), ([9], REPLY, 1, answer))
    assert client.sent == [answer] and binding.pending == {}


def test_a_login_is_retried_with_the_other_spellings_of_its_name() -> None:
    world = World()
    client, binding = world.client(1)
    world.asks(1, RequestKind.LOGIN, user="\u00e9va", address="::1", other_names=["e\u0301va", "\u00e9va"])
    world.asks(1, msg="a")
    world.says(1, ([1], OutputKind.OTHER_NAME, 1, {}))
    assert not client.forwarded, "another worker cannot move the connection"
    world.says(0, ([1], OutputKind.OTHER_NAME, 2, {}), ([1], OutputKind.OTHER_NAME, 1, {}))
    login = pack({"user": "e\u0301va", "address": "::1", "other_names": ["\u00e9va"]})
    home = home_of_user("e\u0301va", even_groups(2))
    items = [(int(RequestKind.LOGIN), login), (int(RequestKind.CALL), pack({"msg": "a"}))]
    assert client.forwarded == [AssignGroup(home), Forward(items)] and binding.pending == {}


def test_a_login_binds_the_connection_before_its_reply() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1)
    world.says(0, ([1], BOUND, 0, bound_body()), ([1], REPLY, 1, {"msg": "login", "status": 0}))
    assert client.machine.state is ConnectionState.BOUND and binding.pending == {}
    assert unpack(binding.rebind_body())["resume"] == f"{SESSION}01.s"
    assert [message["msg"] for message in client.sent] == ["login"]


def test_the_client_gets_a_secret_that_no_worker_has() -> None:
    world = World()
    client, _ = world.client(1)
    world.logs_in(1)
    digest = CONTEXT.secrets.digest(1)
    answer: Message = {"msg": "login", "status": 0, "resume": f"{SESSION}01.{digest}"}
    world.says(0, ([1], BOUND, 0, bound_body(secret=digest)), ([1], REPLY, 1, answer))
    token = str(client.sent[0]["resume"])
    assert digest not in token and hashed(token) == answer["resume"]


def test_an_implicit_login_ends_when_the_connection_is_bound() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1, implicit=True)
    world.asks(1, msg="a")
    world.says(0, ([1], BOUND, 0, bound_body()))
    assert (
        list(binding.pending) == [2] and client.machine.state is ConnectionState.BOUND and client.sent == []
    )


def test_a_refused_implicit_login_is_detected_from_the_next_reply() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1, implicit=True)
    world.asks(1, msg="a")
    world.says(0, ([1], REPLY, 2, {"msg": "a", "status": 1, "error": "unauthorized", "reason": ""}))
    assert binding.pending == {} and client.machine.state is ConnectionState.OPEN and len(client.sent) == 1


def test_a_refused_login_leaves_the_connection_open() -> None:
    world = World()
    client, _ = world.client(1)
    world.logs_in(1)
    world.says(0, ([1], REPLY, 1, {"msg": "login", "status": 1, "error": "conflict", "reason": ""}))
    assert client.machine.state is ConnectionState.OPEN and client.closes == []


def test_only_the_worker_of_a_session_binds_or_closes_it() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1)
    world.says(1, ([1], BOUND, 0, bound_body()), ([1], CLOSE, 0, {"code": 4003, "reason": "kicked"}))
    world.says(1, ([4], CLOSE, 0, {"code": 4003, "reason": "kicked"}), ([9], BOUND, 0, bound_body()))
    assert client.machine.state is ConnectionState.LOGGING_IN and client.closes == [] and binding.token == ""
    world.says(0, ([1], CLOSE, 0, {"code": 4003, "reason": "kicked"}))
    assert client.closes == [CloseConnection(4003, "kicked", send_goodbye=True)]


@pytest.mark.parametrize("code", [7, 70_000])
def test_a_close_with_an_invalid_code_uses_1000(code: int) -> None:
    world = World()
    world.says(0, ([1], CLOSE, 0, {"code": code, "reason": "why"}))
    assert world.clients[1].closes == [CloseConnection(1000, "why", send_goodbye=True)]


def test_outputs_for_closed_connections_are_ignored() -> None:
    """A new worker's stream begins with outputs for clients that may be gone by then."""
    world = World()
    left = world.clients.pop(1)
    assert left.binding is not None
    world.links[0].remove_binding(left.binding, 0.0, gone=True)
    world.asks(2, msg="a")
    world.says(
        0,
        ([1], BOUND, 0, bound_body()),
        ([1], REPLY, 1, {"msg": "a", "status": 0}),
        ([1], EVENT, 0, {"msg": "told", "n": 3}),
        ([1], VOLATILE, 0, {"msg": "room.state", "room": "a", "changes": []}),
        ([1], CLOSE, 0, {"code": 4003, "reason": "kicked"}),
        ([1, 2], EVENT, 0, {"msg": "room.message", "room": "a", "seq": 1}),
        ([2], REPLY, 1, {"msg": "a", "status": 0}),
    )
    assert left.sent == [] and left.closes == []
    assert [message["msg"] for message in world.clients[2].sent] == ["room.message", "a"]


def test_an_event_reaches_members_of_every_group() -> None:
    world = World()
    event: Message = {"msg": "room.message", "room": "a", "seq": 1}
    world.says(1, ([1, 3, 9], EVENT, 0, event))
    assert [len(world.clients[number].sent) for number in (1, 2, 3)] == [1, 0, 1]


def test_a_repeated_direct_event_is_dropped() -> None:
    world = World()
    client, binding = world.client(1)
    for n in (1, 2, 1, 2, 3):
        world.says(0, ([1], EVENT, 0, {"msg": "told", "n": n}))
    assert [message["n"] for message in client.sent] == [1, 2, 3] and binding.last_event == 3


def test_direct_events_are_numbered_per_session() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1)
    world.says(0, ([1], BOUND, 0, bound_body(1)), ([1], EVENT, 0, {"msg": "told", "n": 5}))
    world.says(0, ([1], BOUND, 0, bound_body(1, "fresh")), ([1], EVENT, 0, {"msg": "told", "n": 5}))
    assert binding.last_event == 5 and binding.token.endswith("fresh")
    world.says(0, ([1], BOUND, 0, bound_body(2)), ([1], EVENT, 0, {"msg": "told", "n": 1}))
    assert [message["n"] for message in client.sent] == [5, 1]


def test_events_before_a_resume_are_not_repeated_by_a_later_worker() -> None:
    world = World()
    client, binding = world.client(1)
    world.asks(1, RequestKind.RESUME, resume="", message={"msg": "session.resume"})
    world.says(0, ([1], BOUND, 0, {**bound_body(), "n": 7}))
    assert unpack(binding.rebind_body())["n"] == 7, "a new worker is asked for all since the session began"
    world.says(0, ([1], EVENT, 0, {"msg": "told", "n": 7}), ([1], EVENT, 0, {"msg": "told", "n": 8}))
    assert [message["n"] for message in client.sent] == [8] and binding.last_event == 8


def test_volatile_values_are_kept_for_a_blocked_client() -> None:
    world = World()
    world.clients[1].is_blocked = True
    state: Message = {"msg": "room.state", "room": "a", "changes": []}
    world.says(0, ([1, 2], VOLATILE, 0, state))
    assert world.clients[1].sent == [] and world.clients[1].latest.take() == [state]
    assert world.clients[2].sent == [state]


def test_an_invalid_item_does_not_affect_the_others() -> None:
    world = World()
    outputs = Outputs(
        1,
        1,
        0,
        0,
        0,
        [[1], [], [1], [1], [1], [1]],
        [int(EVENT), int(REPLY), int(BOUND), int(CLOSE), 99, int(EVENT)],
        [0, 0, 0, 0, 0, 0],
        [b"\xc1", b"", b"", pack({"a": 1})[:-1], b"", pack({"msg": "fine"})],
    )
    world.distribution.outputs(world.links[0], outputs)
    assert world.clients[1].sent == [{"msg": "fine"}]


def test_after_expired_requests_a_client_gets_errors_and_can_log_in_again() -> None:
    world = World()
    client, binding = world.client(1)
    world.logs_in(1)
    world.asks(1, msg="a", id=2)
    world.asks(1, RequestKind.REJECTED, msg="error", status=1, error="bad_message", reason="")
    requests = world.links[0].drop_requests(binding)
    world.distribution.expired(binding, requests, ClientError("unavailable", "nobody there"))
    assert [(message["msg"], message.get("id"), message["error"]) for message in client.sent] == [
        ("login", 1, "unavailable"),
        ("a", 2, "unavailable"),
        ("error", None, "bad_message"),
    ]
    assert client.machine.state is ConnectionState.OPEN and client.worked == 1


def test_a_reply_lets_the_client_continue() -> None:
    world = World()
    client, _ = world.client(1)
    world.asks(1, msg="a")
    client.machine.backlog.append(b"{}")
    world.says(0, ([1], REPLY, 1, {"msg": "a", "status": 0}))
    assert client.worked == 1
