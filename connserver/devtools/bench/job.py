"""The loads: what the clients of each one send after their login, and what they repeat."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from connserver.devtools.bench.wire import STAMP_PLACEHOLDER
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.names import BENCH_ROOMS

PREFIX: Final = BENCH_ROOMS
"""Rooms and users of the bench have names that begin with this."""
PARTITION_RANGES: Final = 64
"""A client that measures commits uses a room in the same one of so many parts of the object space as its
user. So both are in the same partition group, and a change is one log entry."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What one generator process does: every `step`-th of `clients` clients, beginning with `first`.

    `load`: "echo", a request that changes nothing; "rooms", messages that count when a member receives them;
    "commits", a change that is stored before it is answered; "logins", connect, log in and log out; "method",
    a method of a plugin.
    `rate`: requests per second of all clients of this process; 0: each client sends its next request when the
    last one is answered. `logins`: the login message of each client, or one for all. `before`: what a client
    sends after its login.
    """

    load: str
    run: str
    addresses: Sequence[tuple[str, int]]
    clients: int
    first: int = 0
    step: int = 1
    members: int = 1
    rate: float = 0.0
    logins: Sequence[Mapping[str, Any]] = ({},)
    before: Sequence[Mapping[str, Any]] = field(default=())
    method: str = ""
    arguments: Mapping[str, Any] = field(default_factory=dict)

    @property
    def numbers(self) -> range:
        """The numbers of the clients of this process."""
        return range(self.first, self.clients, self.step)

    @property
    def title(self) -> str:
        """The load in a few words."""
        return f"rooms of {self.members}" if self.load == "rooms" else self.method or self.load

    @property
    def rooms(self) -> int:
        """The number of rooms."""
        return max(self.clients // self.members, 1)

    def members_of(self, room: int) -> int:
        """The number of clients in a room."""
        return len(range(room, self.clients, self.rooms))

    def login(self, number: int) -> Mapping[str, Any]:
        """The login message of a client."""
        return {"msg": "login", **self.logins[number % len(self.logins)]}

    def room(self, number: int, oid: int) -> str:
        """The room of a client whose user object has this id; "" if it needs none."""
        if self.load == "rooms":
            return f"{PREFIX}{self.run}-{number % self.rooms}"
        if self.load != "commits":
            return ""
        user_range, attempt = partition_of(oid) * PARTITION_RANGES >> 16, 0
        while True:
            name = f"{PREFIX}{self.run}-{number}-{attempt}"
            if partition_of(named_id("room", name)) * PARTITION_RANGES >> 16 == user_range:
                return name
            attempt += 1

    def setup_messages(self, room: str) -> list[Mapping[str, Any]]:
        """What a client sends between its login and the load."""
        return [*([{"msg": "room.join", "room": room}] if room else []), *self.before]

    def request(self, room: str) -> Mapping[str, Any]:
        """What a client repeats, with a place for the stamp."""
        match self.load:
            case "rooms":
                return {"msg": "room.send", "room": room, "bench": STAMP_PLACEHOLDER}
            case "commits":
                return {"msg": "room.send", "id": STAMP_PLACEHOLDER, "room": room, "text": "a change"}
            case "method":
                return {"msg": self.method, "id": STAMP_PLACEHOLDER, **self.arguments}
        return {"msg": "ping", "id": STAMP_PLACEHOLDER, "text": "thirty-two bytes of some content"}
