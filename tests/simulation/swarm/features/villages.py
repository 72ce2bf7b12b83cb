"""Clients watch ordinary objects. They mirror each exactly, and never see a state that banishes them."""

from __future__ import annotations

from functools import partial

from connserver.admin import objects
from connserver.protocol.watch_rooms import WATCH_PREFIX
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored

CAPITAL = "village:capital"
"""It banishes nobody, and is never razed."""
OUTPOSTS = ("village:oak", "village:elm")
VILLAGES = (CAPITAL, *OUTPOSTS)


def _watches_of(player: Player) -> list[str]:
    return player.rooms_of(WATCH_PREFIX.rstrip(":"))


class Villages(Feature):
    def prepare(self) -> None:
        for player in self.run.players:
            player.listeners.append(partial(self._check_event, player))
        for village in VILLAGES:
            self.run.call(self.run.players[0], "villages.found", village=village)
            for player in self.run.players[:3]:
                self.run.call(player, "room.join", room=WATCH_PREFIX + village)

    @action(10)
    def settle(self, turn: Turn) -> None:
        turn.send("villages.settle", village=turn.pick(VILLAGES))

    @action(24)
    def watch(self, turn: Turn) -> None:
        turn.player.join(WATCH_PREFIX + turn.pick([*VILLAGES, *self.run.stored().references("village")]))

    @action(3)
    def look_away(self, turn: Turn) -> None:
        if rooms := _watches_of(turn.player):
            turn.player.leave_room(turn.pick(rooms))

    @action(8)
    def raid(self, turn: Turn) -> None:
        turn.send("villages.raid", village=turn.pick(VILLAGES))

    @action(6)
    def banish(self, turn: Turn) -> None:
        watchers = [player for player in self.run.players if _watches_of(player)]
        if watchers:
            turn.send("villages.raid", village=turn.pick(OUTPOSTS), banish=turn.pick(watchers).ref)

    @action(1.5)
    def raze(self, turn: Turn) -> None:
        turn.send("villages.raze", village=turn.pick(OUTPOSTS))

    @action(0.5, blocks=True)
    def censor(self, turn: Turn) -> None:
        objects.put_object(self.admin, CAPITAL, "village", {"news": [turn.key]})

    def _check_event(self, player: Player, event: Fields, mirror: Fields | None) -> None:
        room = event.get("room", "")
        if not room.startswith(WATCH_PREFIX):
            return
        self.world.coverage[f"watcher got {event.get('reason', event['msg'])}"] += 1
        banished = player.mirrors.get(room, {}).get("banished", ())
        require(player.ref not in banished, "a watcher sees what it may not", player.user, event)
        if event["msg"] == "room.left" and mirror is not None and CAPITAL in room:
            require(self._may_end(player), "a watch has ended without a cause", player.user, event)

    def _may_end(self, player: Player) -> bool:
        """A failing hook refuses, an undo can delete the capital, and a resume can cross a leave."""
        steps = self.run.plan.steps
        is_leaving = any(request.message["msg"] == "room.leave" for request in player.open.values())
        return is_leaving or Handlers.is_in(steps) or Undo.is_in(steps)

    def check_settled(self, stored: Stored) -> None:
        rooms = {oid: room["name"] for oid, room in stored.by_id("cs.room").items() if room.get("watched")}
        viewers = [viewer for viewer in stored.all("cs.member") if viewer["room"] in rooms]
        require({viewer["room"] for viewer in viewers} == rooms.keys(), "a watch room remains", rooms)
        for player in self.run.players:
            served = {rooms[viewer["room"]] for viewer in viewers if viewer["user"] == player.oid}
            for room in _watches_of(player):
                require(room in served, "a watch has ended in silence", player.user, room)
                shared = self.run.call(player, "villages.show", village=room.rpartition(":")[2])["shared"]
                seen = player.mirrors.get(room)
                require(seen == shared, "a watcher's mirror differs", player.user, room, seen, shared)
