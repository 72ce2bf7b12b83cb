"""A client that logs in again after anything, retries like our libraries, and mirrors what it is sent."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

from connserver.auth.player_keys import player_of
from connserver.protocol.ids import even_groups, format_oid, named_id
from connserver.protocol.shared_changes import apply
from tests.failures.border_crowd import Carrier
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.stored import Fields
from tests.simulation.whole.bots import AGAIN, Bot, SentRequest
from tests.simulation.whole.world import WholeWorld

REALM = "realm"
MAX_OPEN_REQUESTS = 16
RETRY_DELAY_S = (0.1, 0.4)
MALFORMED = ("bad_message", "bad_argument", "unknown_method")


def spread_keys(amount: int, first: int = 0) -> list[str]:
    """Return a device key for each of `amount` ranges of partitions, so that all groups have players."""
    ranges = even_groups(amount)
    candidates = (f"key-{number:_<43}" for number in count(first))
    return [
        next(key for key in candidates if ranges.of(named_id("user", player_of(key))) == wanted)
        for wanted in ranges
    ]


class Player(Bot):
    """`user` is a short name for the trace, and `name` the login name.

    `mirrors` has the shared fields of each room and game state, and under "" those of the user.
    """

    def __init__(self, world: WholeWorld, label: str, key: str, *, is_erasable: bool = False) -> None:
        self.key = key
        self.name = player_of(self.key)
        self.oid = named_id("user", self.name)
        self.ref = format_oid(self.oid)
        self.is_erasable = is_erasable
        self.refusal: Fields = {}
        self.listeners: list[Callable[[Fields, Fields | None], None]] = []
        """Each gets every event after it is applied, and the mirror that its room had, if any."""
        self._away_until = 0.0
        super().__init__(world, label, [], [], 0)

    def ask(
        self, msg: str, then: Callable[[Fields], object] | None = None, **fields: Any
    ) -> SentRequest | None:
        """Send a request, unless the player has no session or is busy. `then` gets a successful reply."""
        if not self.token or len(self.open) >= MAX_OPEN_REQUESTS:
            return None
        self._ask({"msg": msg, **fields})
        if then is not None:
            self._continuations[self.number] = then
        return self.asked[-1]

    def input(self, room: str, method: str, **arguments: Any) -> None:
        self._inputs[room] = self._inputs.get(room, 0) + 1
        self._send_input([room, self._inputs[room], method, arguments, self._times.get(room, 0.1) - 0.1])

    def rooms_of(self, kind: str) -> list[str]:
        return [room for room in self.mirrors if room.partition(":")[0] == kind]

    def join(self, room: str, **fields: Any) -> None:
        if not self._is_joining_or_leaving(room):
            self.ask("room.join", room=room, **fields)

    def leave_room(self, room: str) -> None:
        if not self._is_joining_or_leaving(room):
            self.ask("room.leave", lambda reply: self._forget(room), room=room)

    def stay_away(self, seconds: float) -> None:
        self._away_until = self.world.now + seconds
        self.drop()

    def _is_joining_or_leaving(self, room: str) -> bool:
        return room.partition(":")[0] in self._changing_kinds()

    def _changing_kinds(self) -> set[str]:
        """Return the kinds of the rooms with an open join or leave."""
        messages = [request.message for request in self.open.values()]
        rooms = [each["room"] for each in messages if each["msg"] in ("room.join", "room.leave")]
        return {room.partition(":")[0] for room in rooms}

    def _forget(self, room: str) -> None:
        self.mirrors.pop(room, None)
        self.last_seqs.pop(room, None)
        if room == REALM:
            self.is_in_realm = False
            self.avatar.joined_again()

    # --- the connection ---

    def _begin_session(self) -> None:
        super()._begin_session()
        self.mirrors: dict[str, Fields] = {}
        self.last_seqs: dict[str, int] = {}
        self.avatar = Carrier(None, (), self._send_input)
        self.is_in_realm = False
        self._inputs: dict[str, int] = {}
        self._repeating_kinds: set[str] = set()
        self._times: dict[str, float] = {}
        self._continuations: dict[int, Callable[[Fields], object]] = {}

    def _dial(self) -> None:
        away_s = self._away_until - self.world.now
        if away_s > 0:
            self._later((away_s, away_s + 0.01), self._dial)
        else:
            self.avatar.state.restart()
            super()._dial()

    def _calls_keep(self) -> None:
        """Stay connected while requests are open, because a resume would hide a lost reply."""

    def _send(self, message: Fields) -> None:
        if message["msg"] == "login":
            message = {**message, "user": self.name, "token": self.key}
        elif message["msg"] == "session.resume":
            message["rooms"] = [{"room": room, "seq": seq} for room, seq in self.last_seqs.items()]
            self._repeating_kinds = self._changing_kinds()
        self.world.note(f"{self.user} > {message}")
        super()._send(message)

    def _send_input(self, frame: list[Any]) -> None:
        if self.online:
            super()._send(frame)

    # --- received messages ---

    def _refused(self, reply: Fields) -> None:
        self.refusal = reply
        if reply["error"] == "session_expired":
            self._begin_session()
        self.stay_away(0.3)

    def _answered(self, reply: Fields) -> None:
        request = self.open.get(reply.get("id"))
        if request is None:
            return
        error = reply.get("error")
        require(error not in MALFORMED, "a valid request is rejected", request.message, reply)
        if error in (*AGAIN, "unauthorized") and "incident" not in reply:
            self._later(RETRY_DELAY_S, lambda: request.reply or self._ask_again(request))
            return
        request.reply = reply
        del self.open[request.number]
        self.world.coverage[f"{reply['msg']} {'failed' if error else 'ok'}"] += 1
        if error:
            return
        if reply["msg"] == "room.join" and request.message["room"] == REALM:
            self.is_in_realm = True
            self.last_seqs[REALM] = 0
        if request.number in self._continuations:
            self._continuations.pop(request.number)(reply)

    def _event(self, event: Fields) -> None:
        if "n" in event:
            require(
                event["n"] == self.last_event + 1, "direct events are out of order", self.last_event, event
            )
            self.last_event = event["n"]
        room = event.get("room", "")
        mirror = self.mirrors.get(room)
        match event["msg"]:
            case "room.left":
                self._forget(room)
            case "room.rejected":
                require(event["error"] not in MALFORMED, "a valid input is rejected", event)
            case "room.anew":
                self.last_seqs[room] = event["seq"]
            case "room.message" | "room.gap" if seq := event["to"] if "hidden" in event else event.get("seq"):
                last = self.last_seqs.get(room, seq - 1)
                if seq <= last and room.partition(":")[0] in self._repeating_kinds:
                    return  # a resume that crosses a join replays the whole membership
                require(seq == last + 1, "room events are out of order", self.user, last, event)
                self.last_seqs[room] = seq
            case "room.shared" if room.startswith(REALM):
                if self.is_in_realm or self._is_joining_or_leaving(REALM):  # frames can follow a leave
                    self.avatar.receive(event)
            case "room.shared":
                self._mirror(room, event)
                if event.get("all"):
                    self.last_seqs.setdefault(room, event["seq"])
                if "t" in event:
                    self._times[room] = event["t"]
            case "session.shared" | "session.state":
                self._mirror(event.get("state", ""), event)
        for listener in self.listeners:
            listener(event, mirror)

    def _mirror(self, name: str, event: Fields) -> None:
        if event.get("all"):
            self.mirrors[name] = {}
        if name in self.mirrors:
            apply(self.mirrors[name], event)
