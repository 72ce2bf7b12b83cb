"""HTTP requests to a `TestWorld`: what a gateway does for them, and a program that repeats them.

A request waits until it has its answer. If its worker crashes, it goes to the next one; if the gateway
crashes, the program sends it again through another.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from connserver.cluster.messages import HttpCall, RequestKind
from connserver.protocol.model import Message
from connserver.protocol.records import pack_record

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster


@dataclass(slots=True)
class Asked:
    """A request without an answer. `group`: which has it."""

    call: HttpCall
    group: int
    sequence: int = 1


class HttpClients:
    """The HTTP requests to a cluster that have no answer yet, by connection."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._asked: dict[int, Asked] = {}
        self._answers: dict[int, Message] = {}

    def ask(self, call: HttpCall) -> Message:
        """Send a request; returns the reply. TimeoutError if there is none before time passes."""
        asked = Asked(call, 0)
        self._send(self._cluster.new_connection(), asked)
        self._cluster.settle()
        connection = next((number for number, one in self._asked.items() if one is asked), 0)
        self._asked.pop(connection, None)
        if not self._answers:
            raise TimeoutError(f"{call.method} {call.target}: no answer; if it needs time, call advance()")
        return self._answers.popitem()[1]

    def _send(self, connection: int, asked: Asked) -> None:
        self._asked[connection] = asked
        what = f"{asked.call.method} {asked.call.target.partition('?')[0]}"
        data = pack_record(asked.call)
        self._cluster.request(asked.group, connection, RequestKind.HTTP, asked.sequence, data, what)

    def receive(self, connection: int, reply: Message) -> None:
        """A worker has replied."""
        asked = self._asked.pop(connection, None)
        if asked is None:
            return
        if "elsewhere" not in reply:
            self._answers[connection] = reply
            return
        call = asked.call
        if reply.get("other_name"):
            names: Any = call.login["other_names"]
            call = replace(call, login={**call.login, "user": names[0], "other_names": names[1:]})
        self._send(connection, Asked(call, int(str(reply["elsewhere"])), asked.sequence + 1))

    def worker_crashed(self, group: int) -> None:
        """Repeat the requests that this group has not answered."""
        for connection, asked in list(self._asked.items()):
            if asked.group == group:
                self._send(connection, asked)

    def gateway_crashed(self) -> None:
        """Send all requests again, through another gateway."""
        former, self._asked = self._asked, {}
        for asked in former.values():
            asked.group, asked.sequence = 0, 1
            self._send(self._cluster.new_connection(), asked)
