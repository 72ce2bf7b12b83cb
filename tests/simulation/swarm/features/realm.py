"""Heroes trade, fight and build across zone borders. Each entity exists once, and is seen as it is."""

from __future__ import annotations

from typing import Any

from connserver.admin.players import privacy
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.features.trades import pick_holder
from tests.simulation.swarm.players import REALM, Player
from tests.simulation.swarm.stored import Stored

ENTITIES = ("hero", "loot", "wolf", "door", "wisp")


class Realm(Feature):
    def prepare(self) -> None:
        for player in self.run.players[:4]:
            self._enter(player)

    def _enter(self, player: Player) -> bool:
        """Return whether a player is in the world, and otherwise begin to join it."""
        if not player.is_in_realm:
            player.join(REALM, chunks=True)
        return player.is_in_realm

    def _send(self, turn: Turn, method: str, **fields: Any) -> None:
        if self._enter(turn.player):
            turn.send(f"realm.{method}", room=REALM, **fields)

    def _input(self, turn: Turn, method: str, **arguments: Any) -> None:
        if self._enter(turn.player):
            turn.player.avatar.input(method, arguments)

    @action(2)
    def leave(self, turn: Turn) -> None:
        if turn.player.is_in_realm:
            turn.player.leave_room(REALM)

    @action(16)
    def jump(self, turn: Turn) -> None:
        self._input(turn, "realm.jump", dice=turn.dice)

    @action(10)
    def walk(self, turn: Turn) -> None:
        self._input(turn, "avatar.steer", dx=1, dy=turn.pick((-1, 0, 1)))
        self._input(turn, "avatar.walk", x=turn.pick(range(24, 40)) + 0.5, y=turn.pick(range(24, 40)) + 0.5)

    @action(10)
    def attack(self, turn: Turn) -> None:
        self._input(turn, "realm.attack", dice=turn.dice)

    @action(2)
    def visit_home(self, turn: Turn) -> None:
        self._send(turn, "visit")

    @action(2, blocks=True)
    def dig(self, turn: Turn) -> None:
        for attempt in range(3):  # the first one only enters the mine
            if self._enter(turn.player):
                turn.player.ask("realm.dig", room=REALM, dice=turn.dice + attempt)
            self.run.scripts.sleep(0.2)

    @action(12)
    def build(self, turn: Turn) -> None:
        self._send(turn, turn.pick(("build", "build", "door")))

    @action(8)
    def drop(self, turn: Turn) -> None:
        self._send(turn, "drop")

    @action(5)
    def take(self, turn: Turn) -> None:
        if loot := self.run.stored().references("loot"):
            self._send(turn, "take", loot=turn.pick(loot))

    @action(8)
    def swap(self, turn: Turn) -> None:
        self._send(turn, "swap", others=[pick_holder(turn, self.run.stored()) for _ in range(2)])

    @action(6)
    def call(self, turn: Turn) -> None:
        self._send(turn, "call", to=pick_holder(turn, self.run.stored()))

    @action(4)
    def timer(self, turn: Turn) -> None:
        self._send(turn, "timer", to=turn.pick(self.run.players).ref)

    @action(4)
    def job(self, turn: Turn) -> None:
        self._send(turn, turn.pick(("job", "job", "sweep")))

    @action(1, blocks=True)
    def erase_hero(self, turn: Turn) -> None:
        player = turn.pick([player for player in self.run.players if player.is_erasable])
        self._enter(player)
        self.run.scripts.sleep(0.2)
        if turn.dice % 2:
            self.run.feature(Handlers).break_handler("swarm.hero.on_delete")
        self.run.erased.add(player.name)
        privacy.erase_user(self.admin, player.name, timeout_s=0)
        for _ in range(5):
            self.run.scripts.sleep(0.1)
            stored = self.run.stored()
            locked_out = [each["name"] for each in stored.all("cs.erasure") if each.get("phase") == "objects"]
            for deletion in stored.all("cs.entity.deletion"):
                require(deletion["name"] in locked_out, "an erasure does not wait for an avatar", deletion)

    def repair(self) -> None:
        for player in self.run.players:
            if player.is_in_realm:  # inputs can be lost, so one more shows that they are served
                player.avatar.input("avatar.steer", {"dx": 0, "dy": 0})

    def check_settled(self, stored: Stored) -> None:
        entities = {fields["entity_id"]: fields for fields in stored.all(*ENTITIES)}
        for player in (player for player in self.run.players if player.is_in_realm):
            require(player.avatar.is_acknowledged, "an avatar does not respond", player.user)
            for ref, seen in player.avatar.state.entities.items():
                actual = entities.get(ref, {})
                require(actual.get("zone"), "a client sees an absent entity", player.user, ref, seen.kind)
                if "gold" in seen.fields:
                    require(seen["gold"] == actual["gold"], "an entity's mirror differs", player.user, actual)

    def check(self, stored: Stored) -> None:
        bodies = stored.by_id(*ENTITIES)
        places = {int(fields["entity_id"], 16): oid for oid, fields in bodies.items()}
        require(len(places) == len(bodies), "an entity exists twice", stored.references(*ENTITIES))
        away = {entity: body for entity, body in places.items() if entity != body}
        located = {locator["entity"]: locator["body"] for locator in stored.all("cs.entity.locator")}
        require(away == located, "an entity's home is wrong about its place", away, located)
        present = {oid for oid, hero in stored.by_id("hero").items() if hero["zone"]}
        played = {player["body"] for player in stored.all("cs.entity.player")}
        require(present == played, "avatars and their players differ", present, played)
        points = [wolf["spawn_point"] for wolf in stored.all("wolf")]
        require(len(points) == len(set(points)), "a spawn point has two entities", points)
