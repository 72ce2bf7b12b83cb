"""Matches, inputs, spectators and bots. Members mirror what they may see, and get every event."""

from __future__ import annotations

from functools import partial

from connserver.admin import rooms
from connserver.protocol.ids import named_id
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored

PLAZA = "plaza"


class Rooms(Feature):
    def prepare(self) -> None:
        for player in self.run.players:
            player.listeners.append(partial(_check_whisper, {}))
        for player in self.run.players[1:5]:
            player.join("arena")
            player.join(PLAZA)

    @action(10)
    def sit_down(self, turn: Turn) -> None:
        if turn.dice % 2:
            turn.player.join("table", mode=turn.pick(("calm", "rush")))
        else:
            turn.player.join(turn.pick(("table:a", "table:b")))

    @action(1)
    def watch(self, turn: Turn) -> None:
        turn.player.join("table:a", watch=True)

    @action(4)
    def leave(self, turn: Turn) -> None:
        if joined := turn.player.rooms_of(turn.pick(("table", "table", "arena"))):
            turn.player.leave_room(turn.pick(joined))

    @action(12)
    def stake(self, turn: Turn) -> None:
        if tables := turn.player.rooms_of("table"):
            turn.send("table.stake", room=turn.pick(tables), player=turn.player.ref)

    @action(2)
    def lock(self, turn: Turn) -> None:
        if tables := turn.player.rooms_of("table"):
            turn.player.ask("table.lock", room=turn.pick(tables), dice=turn.dice)

    @action(12)
    def fight(self, turn: Turn) -> None:
        arenas = turn.player.rooms_of("arena")
        if not arenas:
            turn.player.join("arena")
        elif turn.dice % 7 == 0:
            turn.player.ask("arena.fire", room=arenas[0], dice=turn.dice)
        else:
            for _ in range(turn.pick((1, 3, 20))):
                turn.player.input(arenas[0], "arena.step", dice=turn.dice)
            turn.player.input(arenas[0], "arena.fire", dice=turn.dice)

    @action(6)
    def talk(self, turn: Turn) -> None:
        turn.player.join(PLAZA)
        turn.player.ask("room.send", room=PLAZA, text=turn.key)
        turn.player.ask("room.update", room=PLAZA, key="mood", value=turn.dice % 3 or None)

    @action(1)
    def look_around(self, turn: Turn) -> None:
        turn.player.ask("room.who", room=PLAZA)
        turn.player.ask("tables.list")

    @action(2)
    def summon_bot(self, turn: Turn) -> None:
        turn.player.ask("rooms.summon", dice=turn.dice)

    @action(0.7, blocks=True)
    def close(self, turn: Turn) -> None:
        for table in turn.player.rooms_of("table")[:1]:
            rooms.list_members(self.admin, table)
            rooms.close_room(self.admin, table)

    def check_settled(self, stored: Stored) -> None:
        last_seq = self.world.judge._last_seq(named_id("room", PLAZA))
        requests = []
        for player in self.run.players:
            require(player.last_seqs.get(PLAZA, last_seq) == last_seq, "a room event is lost", player.user)
        for player in self.run.players:
            for kind in ("table", "arena"):
                requests += [
                    (player, player.ask(f"{kind}.show", room=room)) for room in player.rooms_of(kind)
                ]
        self.run.scripts.wait(lambda: not any(player.open for player in self.run.players), 2)
        for player, request in requests:
            require(request and request.reply, "a room does not answer", player.user, request)
            self._check_mirror(player, request.message["room"], request.reply)

    def _check_mirror(self, player: Player, room: str, reply: Fields) -> None:
        if "spectator" in reply.get("reason", ""):
            return
        require(not reply["status"], "a client is wrong about its rooms", player.user, room, reply)
        seen = {name: player.mirrors.get(room, {}).get(name) for name in reply["shared"]}
        require(seen == reply["shared"], "a room's mirror differs", player.user, room, seen, reply)


def _check_whisper(keys: dict[str, str], event: Fields, mirror: Fields | None) -> None:
    """`keys` has one player's member key in each room."""
    if event["msg"] == "room.shared" and "key" in event:
        keys[event["room"]] = event["key"]
    if "whisper" in event:
        require(keys.get(event["room"]) in event["whisper"], "an event reaches another team", keys, event)
