"""A client of a `TestWorld`, with its requests, replies and events.

Like a real client it does its part for exactly-once: a request keeps its id until the reply arrives, and when
it resumes it reports the last events that it has received.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy, deepcopy
from functools import cache
from typing import TYPE_CHECKING, Any

from connserver.client.reading import error_of
from connserver.cluster.messages import OutputKind
from connserver.errors import ClientError
from connserver.plugin import Object
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.model import Message, Value, pack, unpack_trusted
from connserver.protocol.plain_values import to_plain
from connserver.protocol.results import result_of
from connserver.protocol.shared_changes import apply
from connserver.protocol.watch_rooms import WATCH_PREFIX
from partition.kernel.waiting.verdicts import RETRY_S
from partition.testing.gateway_checks import check_request
from partition.testing.world_view import WorldView

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster


class Client:
    """A logged-in test client, returned by `TestWorld.login`.

    * `user`: the login name.
    * `oid`: the ID of the user object.
    * `address`, `build`: the IP address and build number with which it logs in and resumes.
    * `closed`: the reason why the server closed the connection; empty while it is open.

    Example:

        ann, bob = world.login("ann"), world.login("bob")
        ann.join("lobby")
        bob.join("lobby")
        ann.call("room.send", room="lobby", text="hi")
        assert bob.events()[-1]["text"] == "hi"
    """

    def __init__(self, cluster: Cluster, user: str, roles: list[str], connection: int) -> None:
        self.user = user
        self.roles = roles
        self.proof: Message = {}
        self.address = ""
        self.build = 0
        self.resume_error: Message = {}
        self.oid = format_oid(named_id("user", user))
        self.closed = ""
        self.connection = connection
        self.connected = True
        # The resume token; "" until the login has succeeded.
        self.token = ""
        self.last_event = 0
        # By room, the `seq` of its last event, which a resume reports.
        self.rooms: dict[str, int] = {}
        # Requests, and replies that the test has not taken yet, by request ID.
        self.unanswered: dict[int, Message] = {}
        self.replies: dict[int, Message] = {}
        self.received: list[Message] = []
        self._shared: dict[str, Message] = {}
        """Room → what the client has of its state; "" for the user's own."""
        self._states: dict[str, Message] = {}
        self._inputs: dict[str, int] = {}
        """By room, the number of the last input that was sent. `_acks` has the last acknowledged one."""
        self._acks: dict[str, int] = {}
        self._worlds: dict[str, WorldView] = {}
        self._join_fields: dict[str, Message] = {}
        """By room, the arguments of the last join."""
        self._cluster = cluster
        self._last_id = 0

    @property
    def group(self) -> int:
        """The number of the partition group that holds the user object."""
        return self._cluster.group_of(self.oid)

    def call(self, msg: str, /, **fields: Any) -> dict[str, Any]:
        """Send a request and return the reply: `msg`, `id` and `status`, and the result's fields or keys.

        A result's own `msg`, `id` or `status` replaces the reply's.
        What a gateway rejects, such as NUL, NaN or an oversized message, gets the same error here.
        Raises `TimeoutError` if no reply arrives without advancing the clock. Only a wait for a failed
        timer advances it.
        """
        number = self._ask(msg, fields, waits=True)
        while number not in self.replies and self._cluster.awaits_timers:
            self._cluster.advance(RETRY_S.delay(1))
        return self._take_reply(msg, number)

    def start(self, msg: str, /, **fields: Any) -> Callable[[], dict[str, Any]]:
        """Send a request without waiting, and return a function that gets its reply as `Client.call` does.

        In `TestWorld.hold`, the reply may arrive only after the block.
        """
        number = self._ask(msg, fields, waits=False)

        @cache
        def reply() -> Message:
            self._cluster.wait(lambda: number in self.replies or not self.connected)
            return self._take_reply(msg, number)

        return reply

    def _ask(self, msg: str, fields: dict[str, Any], *, waits: bool) -> int:
        self._last_id = number = self._last_id + 1
        message = {"msg": msg, "id": number, **as_sent(fields)}
        try:
            check_request(message, self._cluster.limits)
        except ClientError as error:
            self.replies[number] = {"msg": msg, "id": number, **error.fields()}
            return number
        self.unanswered[number] = message
        self._cluster.ask(self, number, waits=waits)
        return number

    def _take_reply(self, msg: str, number: int) -> Message:
        if number not in self.replies:
            why = "if it needs time, call advance()"
            if self._cluster.network.held:
                why = "messages are held; send it with start(), and get the reply after the block"
            if not self.connected:
                why = f"the connection was closed: {self.closed}" if self.closed else "the connection is lost"
            raise TimeoutError(f"{msg}: no reply; {why}")
        reply = self.replies.pop(number)
        if reply["status"] != 0:
            return reply
        result = result_of(reply)
        if "status" in result:  # only the nested form still shows that the call has succeeded
            return reply | result
        return {"msg": reply["msg"], "id": number, "status": 0, **result}

    def input(self, method: str, /, *, room: str, render_time: float = 0.0, **fields: Any) -> int:
        """Send an input to a fast method of a room, and return its number.

        As in a cluster, it waits for the room's next tick if that is due within 60 ms, so call
        `TestWorld.advance` to see its result. A rejected input produces a `room.rejected` event.
        `render_time` is the time that the player sees, for `ctx.rewind`; the default is the current.
        """
        number = self._inputs[room] = self._inputs.get(room, 0) + 1
        self._cluster.send_input(self, [room, number, method, as_sent(fields), render_time])
        return number

    def ack(self, room: str) -> int:
        """Return the number of this client's last input that the room has acknowledged, or 0."""
        return self._acks.get(room, 0)

    def events(self) -> list[dict[str, Any]]:
        """Return the events received since the previous call, in order."""
        events, self.received = self.received, []
        return events

    def join(self, room: str, /, **fields: Any) -> str:
        """Join a room and return its name. Raises `ClientError` if the join is rejected."""
        reply = self.call("room.join", room=room, **fields)
        if reply["status"] != 0:
            raise error_of(reply)
        return str(reply.get("room", room))

    def watch(self, target: str | Object | Client, /) -> str:
        """Watch an object, given as `KIND:NAME` or by its ID, and return the name to pass to `Client.shared`.

        Raises `ClientError` unless the object's `on_watch` allows it.
        """
        return self.join(WATCH_PREFIX + _as_sent(target))

    def world(self, name: str, /) -> WorldView:
        """Join a world, and advance the clock to its first frame. Raises `ClientError` if it refuses."""
        if self._cluster.plugins.room_kind(name).name:
            raise ClientError("not_found", f"{name} is a room, not a world: use `join`, or check the name")
        former = self._worlds.get(name)
        view = WorldView(self, name)
        self._worlds[name] = view
        try:
            self.join(name, chunks=True, floors=True)
        except ClientError:
            self._worlds.pop(name)
            if former:
                self._worlds[name] = former
            raise
        declared = self._cluster.plugins.worlds[name].declared
        self._cluster.advance(1 / declared.hz)
        self._cluster.wait(lambda: bool(view._state.avatar))
        return view

    def shared(self, room: str = "") -> dict[str, Any]:
        """Return this client's copy of a room's shared state or, without a name, of its own user object's.

        Raises `KeyError` if the client is not in the room.
        """
        return deepcopy(self._shared[room])

    def game_state(self, name: str) -> dict[str, Any]:
        """Return this client's copy of the shared fields of a `GameState`, or raise `KeyError`."""
        return deepcopy(self._states[name])

    # --- for the cluster ---

    def _receive(self, kind: OutputKind, message: Message) -> None:
        if kind is OutputKind.REPLY:
            self._receive_reply(message)
        elif kind is OutputKind.BOUND:
            self.token = str(message["resume"])
        elif kind is OutputKind.CLOSE:
            self.closed = str(message["reason"])
            self.connected = False
        else:
            self._receive_event(message)

    def _receive_reply(self, reply: Message) -> None:
        if reply["msg"] == "session.resume" and reply["status"] != 0:
            self._on_resume_refused(reply)
        number = reply.get("id")
        if type(number) is not int or not self.connected:
            return
        request = self.unanswered.pop(number, None)
        if request is None:
            return  # a repeated request can be answered twice
        self.replies[number] = reply
        if request["msg"] == "room.leave" and reply["status"] == 0:
            self._shared.pop(str(request.get("room")), None)
        if request["msg"] == "room.join":
            room = reply.get("room", request.get("room"))
            self._seen(room, reply.get("seq"))
            self._join_fields[str(room)] = {
                name: value for name, value in request.items() if name not in ("msg", "id", "room")
            }

    def _on_resume_refused(self, reply: Message) -> None:
        self.closed = str(reply["error"])
        self.connected = False
        self.resume_error = reply

    def _forget_session(self) -> None:
        """Prepare for a new login. Unanswered requests may have run, so they are not repeated."""
        self.closed = ""
        self.resume_error = {}
        self.last_event = 0
        for state in (self.unanswered, self.rooms, self._shared, self._inputs, self._acks):
            state.clear()

    def _receive_event(self, event: Message) -> None:
        number = event.get("n")
        if type(number) is int:
            if number <= self.last_event:
                return  # a duplicate
            self.last_event = number
        if event["msg"] == "room.shared":
            world_name = str(event["room"]).partition(":")[0]
            if world_name in self._worlds:
                self._worlds[world_name]._receive(event)
                return
        if event["msg"] == "room.gap" and event.get("hidden"):  # in place of an event for other members
            self._seen(event["room"], event["to"])
            return
        if event["msg"] == "room.left":
            self.rooms.pop(str(event["room"]), None)
            self._shared.pop(str(event["room"]), None)
        elif event["msg"] in ("room.shared", "session.shared"):
            room = str(event.get("room", ""))
            if type(ack := event.get("ack")) is int:
                self._acks[room] = ack
            if event.get("all"):
                self._shared[room] = {}
            apply(self._shared.setdefault(room, {}), deepcopy(event))
        elif event["msg"] == "session.state" and number is None:
            name = str(event["state"])
            if event.get("all"):
                self._states[name] = {}
            apply(self._states[name], deepcopy(event))
        self._seen(event.get("room"), event.get("seq"))
        self.received.append(event)

    def _seen(self, room: Value, seq: Value) -> None:
        """Note the last event that this client has received from a room."""
        if isinstance(room, str) and type(seq) is int:
            self.rooms[room] = max(seq, self.rooms.get(room, 0))

    def _checkpoint(self) -> dict[str, Any]:
        """A copy of the client's state, for `_restore`."""
        state = {
            name: pack(value) if name in ("_shared", "_states") else copy(value)
            for name, value in self.__dict__.items()
            if name not in ("_cluster", "user", "oid")
        }
        return state | {"views": [view._checkpoint() for view in self._worlds.values()]}

    def _restore(self, checkpoint: dict[str, Any]) -> None:
        """Return to the state of a `_checkpoint`."""
        self.__dict__.update(
            {
                name: unpack_trusted(value) if name in ("_shared", "_states") else copy(value)
                for name, value in checkpoint.items()
                if name != "views"
            }
        )
        for view, state in zip(self._worlds.values(), checkpoint["views"], strict=True):
            view._restore(state)

    def _as_sent(self, fields: dict[str, Any]) -> Message:
        return as_sent(fields)


def as_sent(fields: dict[str, Any]) -> Message:
    """The fields as a client sends them: references, objects and clients become ids."""
    return {name: _as_sent(value) for name, value in fields.items()}


def _as_sent(value: Any) -> Any:
    if isinstance(value, Object):
        return f"{value.oid:016x}"
    if type(value) is list and any(isinstance(item, Object | Client | WorldView) for item in value):
        return list(map(_as_sent, value))
    if isinstance(value, Client):
        return value.oid
    if isinstance(value, WorldView):
        return value._state.avatar
    try:
        return to_plain(value)
    except RecursionError:  # the gateway's check rejects it
        return value
