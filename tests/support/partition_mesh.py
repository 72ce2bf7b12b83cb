"""Groups whose messages to each other take any time, and clients that do not wait for replies."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterable
from typing import Any

from connserver.cluster.messages import Image, OutputKind, RequestKind
from connserver.cluster.messages.updates import message_for
from connserver.protocol.ids import Groups, even_groups, named_id
from connserver.protocol.model import pack, unpack
from connserver.protocol.shared_changes import apply
from partition.declared.plugin_table import PluginTable
from partition.features.sessions.eras import StoredEra
from partition.objects.store import Store
from partition.process.regrouping import KINDS, regrouped
from tests.support.shards import Shards, as_gateway


class Player:
    """A client, with its picture of its rooms: room → shared state. `rooms` has what it believes to be in."""

    def __init__(self, user: str, connection: int) -> None:
        self.user = user
        self.connection = connection
        self.connected = True
        self.token = ""
        self.asked: dict[int, dict[str, Any]] = {}
        """Requests without a reply, by id."""
        self.replies: dict[int, dict[str, Any]] = {}
        self.rooms: dict[str, dict[str, Any]] = {}
        self.last_id = 0
        self.joined: dict[str, int] = {}
        self.left: dict[str, int] = {}
        """Room → the id of its last join or leave that has succeeded."""
        self.ended_early: set[str] = set()
        """The rooms whose `room.left` has preceded the reply to their join, as the libraries remember it."""
        self.resent: set[str] = set()
        """The kinds of rooms of which a join or leave was sent twice."""

    def receive(self, message: dict[str, Any]) -> None:
        """Handle a reply or an event."""
        if "status" in message:
            request = self.asked.pop(message.get("id", -1), None)
            if request is not None:
                self.replies[message["id"]] = message
                if message["msg"] in ("room.join", "room.leave"):
                    self._decided(message["msg"], message, str(request["room"]))
        elif message["msg"] == "room.left":
            was_member = self.rooms.pop(message["room"], None) is not None
            if not was_member and message["room"] in self._joining():
                self.ended_early.add(message["room"])
        elif message["msg"] == "room.shared":
            if message.get("all"):
                self.rooms[message["room"]] = {}
            if message["room"] in self.rooms:
                apply(self.rooms[message["room"]], message)

    def _joining(self) -> list[str]:
        return [one["room"] for one in self.asked.values() if one["msg"] == "room.join"]

    def _decided(self, msg: str, reply: dict[str, Any], asked: str) -> None:
        """A join or leave has its reply. Replies can come in any order; the last request counts."""
        number, room = reply["id"], str(reply.get("room", asked))
        if reply["status"] == 0:
            last = self.joined if msg == "room.join" else self.left
            last[room] = max(number, last.get(room, 0))
        # in a room with a state, that has come, or has come and the user was taken out since
        is_plain = msg == "room.join" and reply["status"] == 0 and "key" not in reply
        if is_plain and room in self.ended_early:
            self.ended_early.remove(room)
        elif is_plain and self.left.get(room, 0) < number:
            self.rooms.setdefault(room, {})
        joining = self._joining()
        self.ended_early.intersection_update(joining)
        for name in list(self.rooms):
            is_left = self.left.get(name, 0) > self.joined.get(name, 0)
            if is_left and not any(name.startswith(one) for one in joining):
                del self.rooms[name]


class Mesh(Shards):
    """Everything that a group sends waits until `deliver` is called; each pair of groups keeps its order."""

    def __init__(self, plugins: PluginTable, groups: int, seed: int) -> None:
        super().__init__(plugins, groups)
        self.dice = random.Random(seed)
        self.waiting: dict[tuple[int, int], deque[Any]] = {}
        """(source, target) → what is in flight; -1 is the gateway."""
        self.open: set[tuple[int, int]] = set()
        """(source, target) of the streams between groups that have begun."""
        self.players: dict[int, Player] = {}
        self.connections = 0
        self.gateway = 1

    # --- clients ---

    def enter(self, user: str) -> Player:
        """Log a user in, and wait for that."""
        self.connections += 1
        player = self.players[self.connections] = Player(user, self.connections)
        body = {"user": user, "roles": [], "encoding": 3, "message": {"msg": "login"}}
        self._request(player, RequestKind.LOGIN, body, 1)
        self.drain()
        return player

    def ask(self, player: Player, msg: str, **fields: Any) -> int:
        """Send a request; returns its id."""
        player.last_id += 1
        message = {"msg": msg, "id": player.last_id, **fields}
        player.asked[player.last_id] = message
        if player.connected:
            self._request(player, RequestKind.CALL, message, player.last_id + 1)
        return player.last_id

    def drop(self, player: Player) -> None:
        """Break a connection."""
        player.connected = False
        self._request(player, RequestKind.GONE, None, 0)

    def resume(self, player: Player) -> None:
        """Resume on another connection, and repeat what is not answered."""
        self.connections += 1
        player.connection, player.connected = self.connections, True
        self.players[self.connections] = player
        rooms = [{"room": room, "seq": 0} for room in player.rooms]
        body = {
            "resume": player.token,
            "rooms": rooms,
            "confirmed": True,
            "message": {"msg": "session.resume"},
        }
        self._request(player, RequestKind.RESUME, body, 1)
        self._resend(player)

    def _resend(self, player: Player) -> None:
        for number, message in player.asked.items():
            if message["msg"] in ("room.join", "room.leave"):
                player.resent.add(message["room"].partition(":")[0])
            self._request(player, RequestKind.CALL, message, number + 1)

    def _request(self, player: Player, kind: RequestKind, body: Any, sequence: int) -> None:
        self._send(
            -1,
            self._home(player.connection),
            (player.connection, kind, sequence, as_gateway(kind, body, player.connection)),
        )

    def _home(self, connection: int) -> int:
        return self.ranges.of(named_id("user", self.players[connection].user))

    # --- delivery ---

    def _send(self, source: int, target: int, item: Any) -> None:
        self.waiting.setdefault((source, target), deque()).append(item)

    def deliver(self, paused: int = -2) -> bool:
        """Deliver one message that is in flight; False if there is none.

        `paused`: this group gets only what it has sent to itself, and confirmations.
        """
        found = [(way, item) for way in self.waiting if (item := self._next(way, paused))]
        if not found:
            return False
        (source, target), item = self.dice.choice(found)
        self.waiting[source, target].remove(item)
        if source < 0:
            connection, kind, sequence, body = item
            self.members[target].request(self.gateway, connection, kind, sequence, body, self.now)
        elif target < 0:
            self._outputs(item)
        elif item[0] == "done":
            self.members[target].outbox_acked(source, item[1])
        elif self.members[target].splitter.refuses(item[2]):
            self._open(source, target)
        else:
            self.members[target].outbox_message(source, item[0], item[1], self.now)
        for number in {one for one in (source, target) if one >= 0}:
            self._commit(number)
        return True

    def _next(self, way: tuple[int, int], paused: int) -> Any:
        source, target = way
        items = self.waiting[way]
        if target != paused or source == paused:
            return items[0] if items else None
        return next((item for item in items if item[0] == "done"), None)

    def _open(self, source: int, target: int) -> None:
        """A stream between two groups begins. What was on its way there does not arrive."""
        sender, receiver = self.members[source], self.members[target]
        self.open.add((source, target))
        way = self.waiting.get((source, target), ())
        self.waiting[source, target] = deque(item for item in way if item[0] == "done")
        cursor = receiver.outbox.cursor(source)
        has_new_numbers = sender.splitter.learn(target, cursor, receiver.splitter.known)
        if not has_new_numbers and not sender.outbox.synchronize(target, cursor):
            self._send_outbox(source, [one for one in sender.outbox.unconfirmed() if one[0] == target])
        self._commit(source)

    def _send_outbox(self, source: int, outbox_messages: list[tuple[int, int, bytes]]) -> None:
        known = len(self.members[source].router.groups)
        for target, outbox_message, body in outbox_messages:
            self._send(source, target, (outbox_message, body, known))

    def _begin_again(self, number: int) -> None:
        """A group has a new worker: streams from and to it begin again where something is left to send."""
        self.open = {way for way in self.open if number not in way}
        for source, group in enumerate(list(self.members)):
            for target in sorted({target for target, _, _ in group.outbox.unconfirmed()}):
                if number in (source, target):
                    self._open(source, target)

    def _outputs(self, rows: list[tuple[list[int], int, bytes]]) -> None:
        for targets, kind, body in rows:
            for connection in targets:
                player = self.players.get(connection)
                if player is None or player.connection != connection or not player.connected:
                    continue
                if kind == OutputKind.BOUND:
                    player.token = unpack(body)["resume"]
                elif kind == OutputKind.CLOSE:
                    player.connected = False
                else:
                    player.receive(dict(message_for(self.gateway, connection, kind, body)))

    def _commit(self, number: int) -> None:
        turn = self.members[number].end_turn()
        for batch in turn.outputs:
            if batch.gateway != self.gateway:
                continue
            rows = list(zip(batch.targets, batch.kinds, batch.bodies, strict=True))
            self._send(number, -1, rows)
        new = {target for target, _, _ in turn.outbox_messages if (number, target) not in self.open}
        self._send_outbox(number, [one for one in turn.outbox_messages if one[0] not in new])
        for target in sorted(new):
            self._open(number, target)
        for source, upto in turn.confirmations:
            self._send(number, source, ("done", upto))

    def drain(self) -> None:
        """Deliver everything."""
        while self.deliver():
            pass
        for group in self.members:
            group.check_invariants()

    def tick(self, seconds: float) -> None:
        """Let time pass."""
        self.now += seconds
        for number, group in enumerate(self.members):
            group.tick(self.now)
            self._commit(number)

    def crash(self, number: int) -> None:
        """Replace a group's worker by one with the committed state. What it had sent arrives nevertheless.

        The gateway repeats the requests that have no reply.
        """
        store = Store()
        store.load(list(self.members[number].store.images()))
        self.members[number] = self._group(number, store)
        for source in range(self.groups):
            self.waiting[source, number] = deque(
                item for item in self.waiting.get((source, number), ()) if item[0] == "done"
            )
        self._begin_again(number)
        self._rebind(number)

    def split(self, number: int) -> None:
        """Split a group in its middle, as soon as nothing that it has sent is in flight.

        The gateway repeats the requests that have no reply.
        """
        group, (first, last) = self.members[number], self.ranges.partitions(number)
        while group.outbox.unconfirmed() or self.waiting.get((number, -1)):
            assert self.deliver(paused=number)
        group.splitter.split(Groups((*self.ranges.firsts, (first + last + 1) // 2)))
        self._commit(number)
        self.ranges = group.router.groups
        self.groups = len(self.ranges)
        images = list(group.store.images())
        for part in (number, self.groups - 1):
            store = Store()
            store.load(images)
            store.keep(*self.ranges.partitions(part))
            self.members[part : part + 1] = [self._group(part, store)]
        self._begin_again(number)
        self._rebind(number, self.groups - 1)

    def _rebind(self, former: int, *others: int) -> None:
        """Connect the gateway to the new workers that have the sessions of a group."""
        for rows in self.waiting.pop((former, -1), ()):  # a request whose reply is on its way is not repeated
            self._outputs(rows)
        waiting = self.waiting.pop((-1, former), deque())
        for item in waiting:
            if item[1] != RequestKind.CALL:
                self._send(-1, self._home(item[0]), item)
        binding = {item[0] for item in waiting if item[1] in (RequestKind.LOGIN, RequestKind.RESUME)}
        for player in dict.fromkeys(self.players.values()):
            if player.connected and self._home(player.connection) in (former, *others):
                self._repeat(player, is_bound=player.connection not in binding)

    def _repeat(self, player: Player, *, is_bound: bool) -> None:
        if is_bound:
            body = {"resume": player.token, "rebind": True, "encoding": 3, "n": 0}
            self._send(
                -1, self._home(player.connection), (player.connection, RequestKind.RESUME, 0, pack(body))
            )
        self._resend(player)

    def regroup(self, groups: int) -> None:
        """Begin again with another number of groups, from what is stored. Nothing that was sent arrives, and
        clients find another gateway."""
        stored = {image.oid: image for image in self.images()}
        kept = [image for image in stored.values() if image.kind in KINDS]
        for image in regrouped(kept, self.ranges, even_groups(groups), 5, now=self.now):
            if image.kind != StoredEra.KIND:  # nothing is lost here, so the sessions can continue
                stored[image.oid] = image
        self.begun = even_groups(groups)
        self.continue_from(stored.values(), self.begun)

    def images(self) -> list[Image]:
        """The objects of all groups."""
        return [image for group in self.members for image in group.store.images()]

    def continue_from(self, images: Iterable[Image], groups: Groups) -> None:
        """Begin again from these objects of all groups, in which no call is for another group."""
        self.waiting.clear()
        self.gateway += 1
        self.groups = len(groups)
        self.ranges = groups
        stores = [Store() for _ in groups]
        for image in images:
            if image.data is not None:
                stores[groups.of(image.oid)].load([image])
        self.members = [self._group(number, store) for number, store in enumerate(stores)]
        for player in self.players.values():
            player.connected = False
        self.open = set()
        for number, group in enumerate(self.members):
            assert {target for target, _, _ in group.outbox.unconfirmed()} <= {number}
            self._begin_again(number)
