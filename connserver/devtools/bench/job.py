"""The workloads: what clients send after logging in, and which request they repeat."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from connserver.devtools.bench.wire import STAMP_PLACEHOLDER
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.names import BENCH_ROOM_PREFIX

PREFIX: Final = BENCH_ROOM_PREFIX
"""The prefix of the names of the benchmark's rooms and users."""
PARTITION_RANGES: Final = 64
"""The `commits` workload divides the partitions into this many ranges, and picks a room in its user's range.
Both are then in the same group, so each change is one log entry.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """The work of one generator process: every `step`-th of `clients` clients, starting at `first`.

    * `load`: "echo" (a read-only request), "rooms" (messages, counted when a member receives them),
      "commits" (a change that is stored before its reply), "logins" (connect, log in, log out), "method"
      (a plugin method) or "script" (the bots in the file `script`).
    * `rate`: this process's total requests per second; with 0, each client waits for its previous reply.
    * `logins`: the login fields of each client, or one entry for all.
    * `before`: the messages that a client sends after logging in.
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
    script: str = ""

    @property
    def numbers(self) -> range:
        """The numbers of the clients of this process."""
        return range(self.first, self.clients, self.step)

    @property
    def title(self) -> str:
        """A short name for the workload."""
        if self.load == "rooms":
            return f"rooms of {self.members}"
        return Path(self.script).name or self.method or self.load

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
        """Return the room for a client whose user object has the id `oid`, or "" if it needs none."""
        if self.load == "rooms":
            return f"{PREFIX}{self.run}-{number % self.rooms}"
        if self.load != "commits":
            return ""
        user_range = partition_of(oid) * PARTITION_RANGES >> 16
        attempt = 0
        while True:
            name = f"{PREFIX}{self.run}-{number}-{attempt}"
            if partition_of(named_id("room", name)) * PARTITION_RANGES >> 16 == user_range:
                return name
            attempt += 1

    def setup_messages(self, room: str) -> list[Mapping[str, Any]]:
        """Return the messages that a client sends between its login and the load."""
        return [*([{"msg": "room.join", "room": room}] if room else []), *self.before]

    def request(self, room: str) -> Mapping[str, Any]:
        """Return the request that a client repeats, with a placeholder for the stamp."""
        match self.load:
            case "rooms":
                return {"msg": "room.send", "room": room, "bench": STAMP_PLACEHOLDER}
            case "commits":
                return {"msg": "room.send", "id": STAMP_PLACEHOLDER, "room": room, "text": "a change"}
            case "method":
                return {"msg": self.method, "id": STAMP_PLACEHOLDER, **self.arguments}
        return {"msg": "ping", "id": STAMP_PLACEHOLDER, "text": "thirty-two bytes of some content"}
