"""A relayed datagram arrives at most once, from and at the right player. After the faults, all arrive."""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from functools import partial
from itertools import count

from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored

HOST = 1


class Relays(Feature):
    def prepare(self) -> None:
        self._numbers = count(HOST + 1)
        self._received: set[int] = set()
        self._ids: dict[tuple[str, str], int] = {}
        """Peer IDs by room and session token."""
        for player in self.run.players:
            player.listeners.append(partial(self._on_event, player))
            player.join("relay")

    @action(8)
    def connect(self, turn: Turn) -> None:
        for room in turn.player.rooms_of("relay"):
            self._connect(turn.player, room)
        if not turn.player.rooms_of("relay"):
            turn.player.join("relay")

    @action(15)
    def send(self, turn: Turn) -> None:
        for room in turn.player.rooms_of("relay"):
            for client in self._peers(turn.player, room).keys() - {HOST}:
                # Every player tries both directions of every connection.
                self._send(turn.player, room, client, HOST)
                self._send(turn.player, room, HOST, client)

    @action(3)
    def lock(self, turn: Turn) -> None:
        for room in turn.player.rooms_of("relay"):
            turn.player.ask("relay.admit", room=room, is_locked=turn.dice % 3 == 0)

    @action(2)
    def remove(self, turn: Turn) -> None:
        for room in turn.player.rooms_of("relay"):
            turn.player.ask(
                "relay.remove", room=room, peer=turn.pick([HOST, *self._peers(turn.player, room)])
            )

    def _connect(self, player: Player, room: str) -> None:
        def remember(reply: Fields) -> None:
            self._ids[room, player.token] = reply["peer"]

        player.ask("relay.connect", remember, room=room, peer=next(self._numbers))

    def _peers(self, player: Player, room: str) -> dict[int, str]:
        return {int(peer): key for peer, key in player.mirrors[room].get("peers", {}).items()}

    def _send(self, player: Player, room: str, sender: int, receiver: int) -> int:
        peers = self._peers(player, room)
        number = next(self._numbers)
        data = json.dumps([number, peers.get(sender) == player.name, peers.get(receiver)]).encode()
        sizes = {str(receiver): len(data)}
        batch = b64encode(zlib.compress(data)).decode()
        player.input(room, "relay.send", peer=sender, sizes=sizes, data=batch)
        return number

    def _on_event(self, player: Player, event: Fields, mirror: Fields | None) -> None:
        if event["msg"] == "room.shared" and mirror is None and event["room"] in player.rooms_of("relay"):
            self.world.after(0.1, partial(self._connect, player, event["room"]))
        if event["msg"] != "room.datagram":
            return
        number, is_genuine, receiver = json.loads(b64decode(event["data"]))
        require(is_genuine, "a player has sent a datagram as another peer", event)
        require(receiver == player.name, "a datagram has reached the wrong player", player.user, event)
        require(number not in self._received, "a datagram has arrived twice", event)
        self._received.add(number)
        self.world.coverage["datagram relayed"] += 1

    def check_settled(self, stored: Stored) -> None:
        if not self.has_steps:
            return
        connected = {
            (room, peer): player
            for player in self.run.players
            for room in player.rooms_of("relay")
            for peer in self._peers(player, room)
            if self._ids.get((room, player.token)) == peer
        }
        sent = set()
        for (room, peer), player in connected.items():
            if peer != HOST and (room, HOST) in connected:
                sent.add(self._send(player, room, peer, HOST))
                sent.add(self._send(connected[room, HOST], room, HOST, peer))
        self.run.scripts.wait(lambda: sent <= self._received, 1)
        require(sent <= self._received, "the relay loses datagrams without a fault", sent - self._received)
