"""The gateway of a `TestWorld`, and what its clients do by themselves after a crash.

It passes requests to the groups and outputs to the clients. It commits nothing; `Cluster.settle` does.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgpack

from connserver.cluster.messages import OutputBatch, OutputKind, RequestKind
from connserver.cluster.messages.updates import message_for
from connserver.protocol.ids import named_id
from connserver.protocol.model import Message, Value, pack, unpack
from partition.testing.client import Client
from partition.testing.http import HttpClients

if TYPE_CHECKING:
    from partition.testing.cluster import Cluster

LOGIN = 0
"""The id of a client's login. The ids of its calls begin with 1."""

MESSAGE_PACK = 3
"""The encoding of all clients; it makes no difference to a plugin."""


class FakeGateway:
    """The connections of a test cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.boot = 1
        """Identifies the gateway process. It rises when that is replaced."""
        self.last_connection = 0
        self.clients: dict[int, Client] = {}
        """By connection."""
        self.http = HttpClients(cluster)
        self._cluster = cluster
        self._inputs: list[tuple[int, list[Value]]] = []

    def new_connection(self) -> int:
        """Return the number of a new connection."""
        self.last_connection += 1
        return self.last_connection

    # --- to the groups ---

    def send(
        self, client: Client, kind: RequestKind, sequence: int, body: Message | None, cause: str
    ) -> None:
        """Send a request to the group of the client's user. `cause`: its name for `Step.causes`."""
        if body is not None and kind is not RequestKind.CALL:
            body = {**body, "address": client.address, "build": client.build}
        data = pack(body) if body is not None else b""
        self._cluster.request(client.group, client.connection, kind, sequence, data, cause)

    def send_unanswered(self, client: Client) -> None:
        """Send all requests of a client that have no reply yet."""
        for number, message in list(client.unanswered.items()):
            cause = str(message["msg"])
            if number == LOGIN:
                login = _login_request(client, message, by_plugin=self._cluster.logs_in_by_plugin)
                self.send(client, RequestKind.LOGIN, number + 1, login, cause)
            else:
                self.send(client, RequestKind.CALL, number + 1, message, cause)

    def queue_input(self, client: Client, frame: list[Value]) -> None:
        """Keep a client's input for `send_inputs`. A frame is [room, number, method, fields, time]."""
        if client.connected:
            self._inputs.append((client.connection, frame))

    def send_inputs(self) -> None:
        """Send the queued inputs to the groups of their rooms."""
        inputs, self._inputs = self._inputs, []
        for connection, frame in inputs:
            group = self._cluster.group_of(named_id("room", str(frame[0])))
            method = str(frame[2])
            self._cluster.request(group, connection, RequestKind.INPUT, 0, msgpack.packb(frame), method)

    # --- to the clients ---

    def deliver(self, outputs: list[OutputBatch]) -> None:
        """Pass committed outputs to their clients. Those for an earlier gateway are lost."""
        for batch in outputs:
            if batch.gateway != self.boot:
                continue
            for targets, kind, body in zip(batch.targets, batch.kinds, batch.bodies, strict=True):
                for connection in targets:
                    client = self.clients.get(connection)
                    if client is None:
                        self.http.receive(connection, unpack(body))
                    elif client.connected:
                        client._receive(OutputKind(kind), message_for(batch.gateway, connection, kind, body))

    # --- new workers ---

    def worker_crashed(self, group: int) -> None:
        """Continue the sessions, logins and HTTP requests of a group at its next worker."""
        for client in self._connected_to(group):
            if client.token:
                self._rebind(client)
            elif LOGIN in client.unanswered:
                self.send_unanswered(client)
        self.http.worker_crashed(group)

    def group_split(self, group: int, new_group: int) -> None:
        """Continue the sessions at the workers of both halves."""
        for client in self._connected_to(group, new_group):
            if client.token:
                self._rebind(client)

    def _connected_to(self, *groups: int) -> list[Client]:
        return [client for client in self.clients.values() if client.connected and client.group in groups]

    def _rebind(self, client: Client) -> None:
        """Bind the client's connection at the new worker, and repeat its unanswered requests."""
        body: Message = {
            "resume": client.token,
            "rebind": True,
            "encoding": MESSAGE_PACK,
            "n": client.last_event,
        }
        self.send(client, RequestKind.RESUME, 0, body, "rebind")
        self.send_unanswered(client)

    # --- new connections ---

    def resume_all(self) -> None:
        """Let all clients come back after the gateway has been replaced."""
        for client in list(self.clients.values()):
            if not client.connected:
                continue
            if client.token:
                self.resume(client)
            else:  # it has no session to resume
                self._reconnect(client)
                self.send_unanswered(client)
        self.http.gateway_crashed()

    def resume(self, client: Client) -> None:
        """Resume a client's session on a new connection, and repeat its unanswered requests."""
        self._reconnect(client)
        client.closed = ""
        client.resume_error = {}
        body: Message = {
            "resume": client.token,
            "next": f"{client.connection}",
            "encoding": MESSAGE_PACK,
            "n": client.last_event,
            "rooms": [{"room": room, "seq": seq} for room, seq in client.rooms.items()],
            "message": {"msg": "session.resume"},
            "confirmed": True,
        }
        self.send(client, RequestKind.RESUME, 1, body, "session.resume")
        self.send_unanswered(client)

    def log_in_if_revoked(self, client: Client) -> bool:
        """Replace a session that a restore has revoked, as a library does. Returns whether there was one."""
        sessions = self._cluster.groups[client.group].sessions.of_user(named_id("user", client.user))
        own = next((each for each in sessions if client.token.startswith(f"{each.oid:016x}.")), None)
        if own is None or own.tokens:
            return False
        self._reconnect(client)
        client._forget_session()
        client.unanswered[LOGIN] = {"msg": "login", "id": LOGIN}
        self.send_unanswered(client)
        self._cluster.settle()
        self._cluster.wait(lambda: LOGIN in client.replies)
        reply = client.replies.pop(LOGIN)
        if reply["status"] != 0:
            client._on_resume_refused(reply)
            return True
        for room in list(own.rooms):
            client.call("room.join", room=room, **client._join_fields.get(room, {}))
        return True

    def _reconnect(self, client: Client) -> None:
        del self.clients[client.connection]
        client.connection = self.new_connection()
        client.connected = True
        self.clients[client.connection] = client
        for view in client._worlds.values():
            view._state.restart()


def _login_request(client: Client, message: Message, *, by_plugin: bool) -> Message:
    """Unless a plugin checks it, a login stands for a token that the gateway has verified."""
    roles: list[Value] = [] if by_plugin else [*client.roles]
    return {
        "user": client.user,
        "roles": roles,
        "encoding": MESSAGE_PACK,
        "message": message,
        "proof": client.proof if by_plugin else None,
        "claims": client.proof,
        "next": f"{client.connection}",
    }
