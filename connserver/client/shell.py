"""The asyncio client: the I/O shell that gives the state machine its connections, timers and futures.

The machine is called only on the loop's thread, and all of its effects are performed before it is called
again.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from types import TracebackType
from typing import Any, Final, Self, assert_never, cast

from websockets.exceptions import WebSocketException

from connserver.client.addresses import Address
from connserver.client.calls import with_envelope
from connserver.client.effects import (
    Answered,
    ClientEffect,
    Connect,
    Disconnect,
    PlaceChanged,
    Send,
    SendInput,
    State,
    StateChanged,
)
from connserver.client.events import ClientEvent, TurnedAway
from connserver.client.keeping import Kept
from connserver.client.machine import Machine
from connserver.client.reading import number, text
from connserver.client.room import Room
from connserver.client.session import Session
from connserver.client.shares import S, SharedState, Shares
from connserver.client.streams import Stream
from connserver.client.transports import Transport, WebSocketTransport, open_transport, reason_of
from connserver.client.worlds.link import Link
from connserver.client.worlds.registry import Worlds
from connserver.client.worlds.world import World
from connserver.client_constants import MAX_INPUT_BYTES
from connserver.errors import ClientError, SessionOver, Unreachable
from connserver.limits import (
    CLIENT_EVENTS,
    CLIENT_IN_FLIGHT,
    CLIENT_OPEN_S,
    CLIENT_ROOM_HINT_S,
    CLIENT_ROOM_WAIT_S,
    LARGEST_INTEGER,
)
from connserver.protocol.encodings import Encoding, encode
from connserver.protocol.model import MAX_NESTING_DEPTH, Message, Value, check_message
from connserver.protocol.names import composed
from connserver.protocol.watch_rooms import WATCH_PREFIX

_log = logging.getLogger("connserver.client")

ENCODINGS: Final = {"json": Encoding.JSON, "msgpack": Encoding.MSGPACK}


class Client(Shares[S]):
    """An asyncio client: one user's session with a cluster, through any of its gateways.

    Example:

        async with Client("127.0.0.1:9000", "127.0.0.1:9001", user="ann") as me:
            room = await me.join("lobby", history=20)
            await room.send(text="hi")
            async for event in room.events():
                print(event)

    * `gateways`: addresses, tried in turn: `host:port` (JSON lines over TCP), `tls://…`, `ws://…` or
      `wss://…`. `http://…` and `https://…` also mean WebSockets.
    * `user`, `token`: the credentials sent with `login`. A `token` function is called for each login, and its
      exceptions end the client. It is also called shortly before the token's roles expire, when exceptions
      are only logged. Make a slow one `async`.
    * `keep`: a file in which the client stores a generated device key, to log in as the same player without a
      name or token. If `user` is also given, the key is used for that user from then on.
    * `encoding`: `"json"` or, over WebSockets, `"msgpack"`, which supports bytes.
    * `compact`: over WebSockets with JSON, receive fast fields as compact binary updates. Their floats have
      about seven significant digits; pass False if you need more.
    * `login_again`: when the session expires, log in again, rejoin the rooms and emit `LoggedInAgain`.
      Otherwise the client ends with `SessionExpired`.
    * `patience_s`: how long to retry a call that fails with `rate_limited`, `overloaded`, `unavailable` or
      `timeout`.
    * `in_flight`: the limit on concurrent calls, at most 64. Further calls are queued.
    * `events`: the capacity of the queue of unread events, for each room and for the user.
    * `silence_s`: how long a connection can be silent before the client drops it. The default is
      [adaptive](clients.md#detecting-dead-connections).
    * `tls`: the TLS context for encrypted addresses.
    * `on_state`: called when the state becomes `READY`, `WAITING` (reconnecting; calls are queued) or `OVER`.
    * `build`: your client's version, which plugins read as `ctx.build`.
    * `on_turned_away`: called each time that the game's gate refuses the client.
    * `on_waiting`: if set, the client waits in line while the game is full or busy. It is called with each
      new [place](clients.md#waiting-in-line).

    The attribute `turned_away` has the gate's latest refusal until the client is let in or waits in line.
    On a client, `shared`, `on` and `smooth` refer to the shared fields of the user's own object.
    """

    def __init__(
        self,
        *gateways: str,
        user: str | None = None,
        token: str | Callable[[], str | Awaitable[str]] | None = None,
        encoding: str = "json",
        login_again: bool = False,
        patience_s: float = 0.0,
        in_flight: int = CLIENT_IN_FLIGHT,
        events: int = CLIENT_EVENTS,
        silence_s: float | None = None,
        tls: ssl.SSLContext | None = None,
        on_state: Callable[[State], None] | None = None,
        keep: str | os.PathLike[str] | None = None,
        compact: bool = True,
        build: int = 0,
        on_turned_away: Callable[[TurnedAway], object] | None = None,
        on_waiting: Callable[[int], object] | None = None,
    ) -> None:
        super().__init__()
        if not gateways:
            raise ValueError("the address of a gateway is missing, for example 127.0.0.1:9000")
        self._addresses = [Address.parse(gateway) for gateway in gateways]
        if encoding not in ENCODINGS:
            raise ValueError(f"encoding: must be one of {', '.join(ENCODINGS)}, not {encoding!r}")
        self._encoding = ENCODINGS[encoding]
        if self._encoding is not Encoding.JSON and not all(url.is_websocket for url in self._addresses):
            raise ValueError(f"encoding {encoding} needs WebSockets: use ws:// or wss:// addresses")
        if keep is not None and token is not None:
            raise ValueError("`keep` generates its own token: omit `token`")
        if type(build) is not int or not 0 <= build <= LARGEST_INTEGER:
            raise ValueError(f"build: must be a whole number, such as 10203 for 1.2.3, not {build!r}")
        self._user = user
        self._token = token
        self._tls = tls
        self._login_file = Kept(keep) if keep is not None else None
        self._session = Session(
            self._call, self, submit=self._input, patience_s=patience_s, in_flight=in_flight, events=events
        )
        websockets = [index for index, address in enumerate(self._addresses) if address.is_websocket]
        self._machine = Machine(
            self._session,
            self._login,
            random.random,
            addresses=len(gateways),
            login_again=login_again,
            renews=token is None or callable(token),
            silence_s=silence_s,
            compact=websockets if compact and self._encoding is Encoding.JSON else (),
            build=build,
            line=on_waiting is not None,
        )
        link = Link(self._world_time, lambda: self._machine.clock.rtt, self._check_input, self._send_once)
        self._worlds = Worlds(self._session, link, self._add_task)
        self._on_state = on_state
        self._on_turned_away = on_turned_away
        self._on_waiting = on_waiting
        self.turned_away: TurnedAway | None = None
        self._answers: dict[int, asyncio.Future[Answered]] = {}
        """The futures of the pending calls, by ticket."""
        self._joins_called = self._joins_started = 0
        """The number of the last call of `join`, and the highest one whose coroutine has begun to run."""
        self._joining: Counter[str] = Counter()
        """How many tasks wait to join each room or kind."""
        self._transport: Transport | None = None
        self._unpadded: Message | None = None
        """The last message of the current burst, if the burst may need padding."""
        self._connecting: asyncio.Task[None] | None = None
        self._timer: asyncio.Handle | None = None
        self._timer_at = 0.0
        self._ready: asyncio.Future[None] | None = None
        """Completes when the latest `open` or `sign_in` has logged in or failed; None before `open`."""
        self._over: asyncio.Event = asyncio.Event()
        self._tasks: set[asyncio.Task[None]] = set()
        """The tasks that `close` waits for."""
        self._waits: set[asyncio.Task[None]] = set()
        """The tasks that are cancelled when the client ends."""

    def _login(self) -> Message | None:
        """Return the login fields, or None if `_fetch_token` will pass them to the machine later."""
        if not callable(self._token):
            return self._login_fields(self._token)
        self._add_wait(self._fetch_token(self._token))
        return None

    async def _fetch_token(self, fetch: Callable[[], str | Awaitable[str]]) -> None:
        login: Message | Exception
        try:
            token = fetch()
            login = self._login_fields(await token if isinstance(token, Awaitable) else token)
        except StopIteration:  # a future cannot hold it
            login = RuntimeError("the `token` function raised StopIteration")
        except Exception as error:
            login = error
        if isinstance(login, Exception) and self._machine.state is State.READY:
            _log.warning("the session's token could not be refreshed; trying again in 30 s", exc_info=login)
        await asyncio.sleep(0)  # uvloop's clock stands still while a function blocks
        self._perform(self._machine.token_arrived(login, self._now()))

    def _login_fields(self, token: str | None) -> Message:
        credentials: Message = {"user": self._user, "token": token}
        if self._login_file is not None:
            stored = self._login_file.login()
            credentials = {"user": self._user or stored.get("user"), "token": stored["token"]}
        login: Message = {name: value for name, value in credentials.items() if value is not None}
        check_message(login, self._machine.limits, require_msg=False)
        return login

    # --- login and logout -----------------------------------------------------------------------------------

    async def open(self, timeout_s: float | None = None) -> Self:
        """Connect and log in, as `async with` does.

        `timeout_s` defaults to 5 s per address, with a minimum of 10 s. Raises `Unreachable` if no gateway
        accepts the client in time, and `ClientError` if the login is rejected. Exceptions from the `token`
        function propagate.
        """
        if self._ready is not None:
            raise RuntimeError("a client can be opened only once; create another one")
        await self._log_in(self._machine.start(self._now()), timeout_s)
        return self

    async def sign_in(self, method: str, /, **fields: Value) -> Message:
        """Call a method that returns `user`, such as `account.connect`, and return its result.

        If that is another player, the client leaves its rooms and logs in as them, which `keep` remembers.
        Raises the exceptions of `call` and `open`.
        """
        result = await self.call(method, **fields)
        if (user := text(result, "user")) and user != self.user:
            self._user = user
            await self._log_in(self._machine.start_over(user, self._now()), None)
        return result

    async def _log_in(self, effects: list[ClientEffect], timeout_s: float | None) -> None:
        if timeout_s is None:
            timeout_s = CLIENT_OPEN_S * max(2, len(self._addresses))
        if self._ready is None or self._ready.done():  # otherwise, another `sign_in` waits for it
            self._ready = asyncio.get_running_loop().create_future()
        ready = self._ready
        self._perform(effects)
        try:
            await asyncio.wait([ready], timeout=timeout_s)
            while not ready.done() and (extra_s := self._machine.extra_time_s(timeout_s, self._now())):
                await asyncio.wait([ready], timeout=extra_s)
            if not ready.done():
                tried = ", ".join(map(str, self._addresses))
                raise Unreachable(
                    f"no session at {tried} within {timeout_s:g} s: {self._machine.last_failure}"
                )
            ready.result()
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Log out, leave all rooms and close the connection. Calls in flight raise `SessionClosed`."""
        if self._machine.state is not State.OVER:
            self._perform(self._machine.close(self._now()))
            await self._over.wait()
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def __aenter__(self) -> Self:
        return await self.open()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def state(self) -> State:
        """The current connection state."""
        return self._machine.state

    @property
    def user(self) -> str | None:
        """The name of the logged-in user. The cluster assigns names to guests."""
        return self._machine.user

    @property
    def oid(self) -> str | None:
        """The ID of the user object, as 16 hex digits."""
        return self._machine.oid

    def now(self) -> float:
        """Return the server's clock, in Unix seconds.

        Small corrections are applied gradually, so the clock does not run backwards. The client keeps it
        synchronized for as long as you read it.
        """
        return self._world_time() + self._machine.clock.unix_offset

    def _world_time(self) -> float:
        now = self._now()
        if effects := self._machine.poll_clock(now):
            self._perform(effects)
        return self._machine.clock.read(now)

    @property
    def rtt(self) -> float:
        """The typical round-trip time to the gateway, in seconds; 0 before the first connection."""
        if self.state is State.READY:
            self._perform(self._machine.poll_clock(self._now()))
        return self._machine.clock.rtt

    # --- calls ----------------------------------------------------------------------------------------------

    async def call(self, method: str, /, **fields: Value) -> Message:
        """Call a method and return the fields of its result.

        The method runs exactly once, even if connections drop or processes crash in the meantime. Use
        `asyncio.timeout` to limit the wait.

        Raises `Refused` if a plugin rejects the call, `ClientError` for other errors, and `SessionOver` if
        the session ends.
        """
        return await self._call(method, fields)

    async def _call(self, method: str, fields: Message) -> Message:
        return cast(Message, (await self._request(method, fields)).result)

    async def _request(self, method: str, fields: Message) -> Answered:
        if self._ready is None:
            raise RuntimeError("the client is not open: use `async with` or `await client.open()`")
        if method.startswith("room.") and isinstance(room := fields.get("room"), str):
            fields = {**fields, "room": composed(room)}  # events use the normalized name
        message: Message = _with_lists(with_envelope(fields, msg=method))
        self._validate(message)
        ticket, effects = self._machine.call(message, self._now())
        answer: asyncio.Future[Answered]
        answer = self._answers[ticket] = asyncio.get_running_loop().create_future()
        self._perform(effects)
        try:
            return await answer
        finally:
            del self._answers[ticket]
            if answer.cancelled():
                self._perform(self._machine.cancel(ticket, self._now()))

    def _check_input(self, room: str, method: str, fields: Message) -> Message:
        """Validate an input, and return its fields as they are sent."""
        fields = cast("Message", _with_lists(fields))
        size = self._validate(with_envelope(fields, msg=method, room=room))  # the longer form, as a call
        if size > MAX_INPUT_BYTES:
            reason = f"input {method} has {size} bytes; the limit is {MAX_INPUT_BYTES}: send it with `call`"
            raise ClientError("too_large", reason)
        return fields

    def _send_once(self, frame: Message | list[Value]) -> bool:
        is_ready = self._machine.state is State.READY
        if is_ready:
            self._perform(self._machine.send_once(frame, self._now()))
        return is_ready

    def _input(self, room: Room[Any], method: str, fields: Message) -> int:
        fields = self._check_input(room.name, method, fields)
        number, effects = self._machine.input(room, method, fields, self._now())
        self._perform(effects)
        return number

    def _validate(self, message: Message) -> int:
        """Validate a message locally, and return its encoded size in bytes."""
        if "id" in message:
            raise ClientError("bad_argument", "`id` is set by the client; omit it")
        limits = self._machine.limits
        numbered: Message = {**message, "id": LARGEST_INTEGER}
        check_message(numbered, limits)
        size = len(encode(self._encoding, numbered))
        if size > limits.message_bytes:
            raise ClientError(
                "too_large", f"the message has {size} bytes; at most {limits.message_bytes} are allowed"
            )
        return size

    # --- rooms and events -----------------------------------------------------------------------------------

    def join(self, room: str, *, history: int = 0, **fields: Value) -> Coroutine[Any, Any, Room[Any]]:
        """Join a room. Await the result to get the `Room`.

        The room's last `history` messages (at most 256) are replayed first in `Room.events`. For a room kind,
        the result is the room that matchmaking found, with its shared state loaded. `fields` are passed to
        the plugin.
        """
        self._joins_called += 1
        return self._join(self._joins_called, {**fields, "room": room, "history": history})

    async def _join(self, number: int, fields: Message) -> Room[Any]:
        if number > self._joins_started + 1:
            await asyncio.sleep(0)  # preserve call order: let the tasks of earlier joins start first
        self._joins_started = max(self._joins_started, number)
        name = composed(str(fields["room"]))
        self._joining[name] += 1
        try:
            while True:
                room = (await self._request("room.join", fields)).room
                if room is not None and name in self._worlds.unrequested:
                    raise ClientError("bad_argument", f"{name} is a world: use `world`, not `join`")
                if room is not None and room._claim():
                    return room
        finally:
            self._joining[name] -= 1
            if not self._joining[name]:
                del self._joining[name]
                self._perform(self._machine.joins_ended(name, self._now()))

    def watch(self, target: str) -> Coroutine[Any, Any, Room[Any]]:
        """Watch an object, given as `KIND:NAME` or by its ID. Await the result to get a read-only `Room`.

        Its `shared` has the object's shared fields, its `key` is the object's ID, and `leave` ends the watch.
        Raises `Refused` with the code `not_allowed` if the object is missing, or its `on_watch` refuses.
        """
        return self.join(WATCH_PREFIX + target)

    async def world(self, name: str, *, chunks: bool = True) -> World[Any]:
        """Join a world, and return it when the avatar and its surroundings have arrived.

        With `chunks=False`, as for bots, the map's tiles are not loaded.
        """
        return await self._worlds.join(composed(name), self.join, chunks=chunks)

    def room(self, name: str) -> Room[Any]:
        """Return a room that the client is already in, such as one to which a plugin added the user.

        You can call this [before the user is added](clients.md#server-assigned-rooms). A warning is logged if
        that takes over 5 s.
        """
        name = composed(name)
        if (ended := self._session.take_unclaimed(name)) is not None:
            return ended
        is_new = name not in self._session.rooms
        room = self._session.room(name)
        room._was_requested = True
        if is_new:
            self._add_wait(self._wait_for_membership(room))
        return room

    async def _wait_for_membership(self, room: Room[Any]) -> None:
        """If the user is never added to the room, log a warning, and eventually end its event stream."""
        reason = f"room {room.name}: this client has not joined it, and no plugin has put its user there"
        for wait_s in (CLIENT_ROOM_HINT_S, CLIENT_ROOM_WAIT_S - CLIENT_ROOM_HINT_S):
            await asyncio.sleep(wait_s)
            if room._is_member or room._end_reason:
                return
            try:
                await self._call("room.who", {"room": room.name, "limit": 1})
                return  # the user is a member, but the room has sent no events yet
            except (ClientError, SessionOver) as error:
                if isinstance(error, ClientError) and error.error == "forbidden":
                    _log.warning("%s", reason)
        if not room._is_member and self._session.rooms.get(room.name) is room:
            del self._session.rooms[room.name]
            room.stream.end(ClientError("not_found", f"{reason} within {CLIENT_ROOM_WAIT_S:g} s"))

    def game_state(self, name: str) -> SharedState[Any]:
        """Return a game state's shared fields.

        They are empty before the login, and if there is no such state.
        """
        return self._session.game_states[name]

    def events(self) -> Stream[ClientEvent]:
        """Return an async iterator over the events addressed to this user, in order.

        Only one task can read it at a time. Iteration stops when the client is closed, and raises
        `SessionOver` if the session ends for any other reason.
        """
        return self._session.events

    # --- the machine ----------------------------------------------------------------------------------------

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _perform(self, effects: list[ClientEffect]) -> None:
        """Perform the machine's effects, and set the timer for its next deadline."""
        for effect in effects:
            match effect:
                case Send():
                    self._send(effect.message)
                case SendInput():
                    if self._transport is not None:
                        self._transport.send(effect.items)
                case Answered():
                    answer = self._answers.get(effect.ticket)
                    if answer is not None and not answer.done():
                        if isinstance(effect.result, Exception):
                            answer.set_exception(effect.result)
                        else:
                            answer.set_result(effect)
                case Connect():
                    self._worlds.restart()
                    self._connecting = asyncio.create_task(self._open(effect))
                    self._add_task(self._connecting)
                case Disconnect():
                    self._disconnect()
                case StateChanged():
                    self._state_changed(effect.state, effect.error)
                case TurnedAway():
                    self.turned_away = effect
                    if self._on_turned_away is not None:
                        asyncio.get_running_loop().call_soon(self._on_turned_away, effect)
                case PlaceChanged():
                    self.turned_away = None
                    _call_back("on_waiting", self._on_waiting, effect.place)
                case _:
                    assert_never(effect)
        self._set_timer()

    def _send(self, message: Message) -> None:
        if self._transport is None:
            return
        self._transport.send(message)
        if self._machine.padding_bytes(self._now()):
            if self._unpadded is None:
                asyncio.get_running_loop().call_soon(self._pad)
            self._unpadded = message

    def _pad(self) -> None:
        """Wake a gateway that reads this connection only once per tick, so that calls do not wait for it."""
        message, self._unpadded = self._unpadded, None
        size = self._machine.padding_bytes(self._now())
        if (
            self._transport is not None
            and message is not None
            and len(encode(self._encoding, message)) < size
        ):
            self._transport.send([" " * size])

    def _set_timer(self) -> None:
        deadline = self._machine.deadline
        if self._timer is not None:
            if self._timer_at <= deadline < float("inf"):
                return  # every message postpones the deadline; an early timer just re-arms itself
            self._timer.cancel()
            self._timer = None
        if deadline != float("inf"):
            self._timer = asyncio.get_running_loop().call_at(deadline, self._tick)
            self._timer_at = deadline  # for a delay near 0, uvloop returns a handle without `when`

    def _tick(self) -> None:
        self._timer = None
        if self._transport is not None:
            self._machine.receiving(self._transport.received_at)
        self._perform(self._machine.tick(self._now()))

    async def _open(self, effect: Connect) -> None:
        attempt = effect.attempt
        address = self._addresses[effect.address]

        def received(message: Message) -> None:
            self._received(attempt, message)

        def lost(reason: str, code: int) -> None:
            self._perform(self._machine.lost(attempt, f"{address}: {reason}", self._now(), code))

        try:
            turn = (attempt - 1) // len(self._addresses)
            transport = await open_transport(address, self._encoding, self._tls, turn, received, lost)
        except (OSError, WebSocketException, TimeoutError, EOFError) as error:
            lost(reason_of(error), 0)
            return
        self._transport = transport
        if isinstance(transport, WebSocketTransport):
            self._add_task(asyncio.create_task(transport.ended()))
        self._perform(self._machine.opened(attempt, self._now()))

    def _received(self, attempt: int, message: Message) -> None:
        """Pass a received message to the machine. Subclasses can override this to observe the traffic."""
        now = self._now()
        if message.get("msg") in ("room.shared", "room.state"):
            self._machine.clock.observe(number(message, "t"), now)
        self._perform(self._machine.received(attempt, self._worlds.filter(message), now))

    def _add_task(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _add_wait(self, wait: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(wait)
        self._waits.add(task)
        task.add_done_callback(self._waits.discard)

    def _disconnect(self) -> None:
        if self._connecting is not None and self._connecting is not asyncio.current_task():
            self._connecting.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.close()

    def _state_changed(self, state: State, error: Exception | None) -> None:
        if state is State.READY:
            self.turned_away = None
        if state is State.READY and self._login_file is not None:
            try:
                self._login_file.belongs_to(self.user)
            except (OSError, ValueError) as failure:
                _log.warning("`keep` could not store the player's name: %s", failure)
        if error is not None:
            self._over.set()
            for task in self._waits:
                task.cancel()
        if self._ready is not None and not self._ready.done():
            if error is not None:
                self._ready.set_exception(error)
                self._ready.exception()  # mark it retrieved, or asyncio warns if `open` is not waiting
            elif state is State.READY:
                self._ready.set_result(None)
        _call_back("on_state", self._on_state, state)


def _call_back[T](option: str, callback: Callable[[T], object] | None, value: T) -> None:
    """Call the application at once, so that it sees places and states in order. Report its exception."""
    if callback is None:
        return
    try:
        callback(value)
    except Exception as failure:
        report = {"message": f"`{option}` failed", "exception": failure}
        asyncio.get_running_loop().call_exception_handler(report)


def _with_lists(value: Any, depth: int = MAX_NESTING_DEPTH) -> Any:
    """Return a copy with lists in place of tuples, such as pygame's positions."""
    if depth >= 0 and isinstance(value, list | tuple):
        return [_with_lists(item, depth - 1) for item in value]
    if depth >= 0 and type(value) is dict:
        return {key: _with_lists(item, depth - 1) for key, item in value.items()}
    return value
