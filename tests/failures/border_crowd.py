"""The players of `border_game` without their I/O, and the audit of what it has stored."""

from collections import Counter
from pathlib import Path

from connserver.protocol.world_state import WorldState
from connserver.world.maps.chunks import read_changes

GAME = Path(__file__).with_name("border_game")
PURSE, DROP, CORNER, WOOD = 100, 5, 32, 10
RANGE = 9
"""How far from the corner the heroes go: well beyond the margin, so that most walks are crossings."""

KINDS = ("hero", "loot", "monster", "mint", "realm-chunk", "cs.entity.locator", "cs.entity.player", "cs.call")
PLOTS = [[CORNER + dx, CORNER + dy] for dx in (-1, 0) for dy in (-6, -1, 0, 5)]
"""The few tiles on which everybody builds, in all four zones."""


class Carrier:
    """One player. `send` gets its inputs."""

    def __init__(self, random, others, send):
        self.state = WorldState()
        self.crossings = 0
        self._random, self._others, self._send = random, others, send
        self._pending = []
        self._number = 0

    @property
    def is_acknowledged(self):
        return bool(self.state.zone) and not self._pending

    def next_action(self):
        """Return a method and its arguments."""
        random = self._random
        if random.random() < 0.25:
            return "realm.build", {"tiles": random.sample(PLOTS, random.randint(1, 3))}
        method = random.choice(
            ("avatar.walk", "avatar.walk", "realm.jump", "realm.hit", "realm.take", "realm.give")
        )
        if method in ("avatar.walk", "realm.jump"):
            return method, {axis: CORNER + random.uniform(-RANGE, RANGE) for axis in "xy"}
        return method, {"to": random.choice(self._others)} if method == "realm.give" else {}

    def input(self, method, arguments):
        self._number += 1
        self._pending.append([self._number, method, arguments])
        if self.state.zone:
            self._send([self.state.zone, *self._pending[-1]])

    def joined_again(self):
        """Forget the inputs of the former join."""
        self.state.restart()
        self._pending, self._number = [], 0

    def receive(self, frame):
        zone = self.state.zone
        changes = self.state.apply(frame)
        if changes is None:
            return
        self._pending = [pending for pending in self._pending if pending[0] > self.state.ack]
        if changes.is_full:
            self.crossings += zone not in ("", self.state.zone)
            self._number = max(self._number, self.state.ack)
            for pending in self._pending:
                self._send([self.state.zone, *pending])


def audit(objects, users):
    """Assert that every avatar, coin, item and piece of wood exists once, and return the number of drops.

    `objects` maps each of KINDS to a list of (id, fields). No call may be in flight.
    """
    assert not objects["cs.call"], objects["cs.call"]
    heroes, loot = ([fields for _, fields in objects[kind]] for kind in ("hero", "loot"))
    assert sorted(hero["name"] for hero in heroes) == sorted(users)
    dropped = [item for _, mint in objects["mint"] for item in mint["items"]]
    items = Counter(item for holder in (*heroes, *loot) for item in holder["items"])
    assert items == Counter(dropped) == Counter(set(dropped))
    assert sum(holder["gold"] for holder in (*heroes, *loot)) == PURSE * len(users) + DROP * len(dropped)
    layers = [read_changes(chunk["changes"]).get("ground", []) for _, chunk in objects["realm-chunk"]]
    walls = sum(layer.count(ord("#")) for layer in layers)
    assert walls + sum(hero["wood"] for hero in heroes) == WOOD * len(users)

    bodies = [(oid, fields) for kind in ("hero", "loot", "monster") for oid, fields in objects[kind]]
    away = {
        int(fields["entity_id"], 16): oid for oid, fields in bodies if int(fields["entity_id"], 16) != oid
    }
    assert len({fields["entity_id"] for _, fields in bodies}) == len(bodies)
    assert away == {locator["entity"]: locator["body"] for _, locator in objects["cs.entity.locator"]}
    in_zones = {oid for oid, hero in objects["hero"] if hero["zone"]}
    assert in_zones == {player["body"] for _, player in objects["cs.entity.player"]}
    points = [monster["spawn_point"] for _, monster in objects["monster"]]
    assert len(points) == len(set(points)) and not set(dropped) & {
        m["entity_id"] for _, m in objects["monster"]
    }
    return len(dropped)
