"""Each template is played while handlers fail and workers crash, and has recovered once that stops."""

from collections import Counter
from contextlib import contextmanager
from math import atan2
from random import Random

import pytest

from connserver.devtools.scaffold import GAMES, Game, scaffold
from connserver.errors import ClientError
from connserver.testing import TestWorld
from partition.features.scheduling.task_schedule import TIMEOUT_PAUSE_S
from tests.support.templates import edit_plugin

NAMES = ("ann", "bob", "cat")


class Play:
    """A template with three players. `edits` shorten its waits."""

    def __init__(self, folder, template, seed, edits):
        scaffold(Game(name="game", gateway_port=9000), folder, template)
        for old, new in edits.items():
            edit_plugin(folder, old, new)
        self.world = TestWorld([folder / "plugin"], 3, seed=seed, check_logins=False)
        self.random = Random(seed)
        self.players = [self.world.login(name) for name in NAMES]

    @contextmanager
    def faults(self):
        with self.world.faults(timeouts=0.2, errors=0.2) as injected:
            yield
        assert injected
        self.world.advance(3)

    def turns(self, seconds):
        """Yield the number of a random player four times a second. Sometimes a worker crashes."""
        for _ in range(4 * seconds):
            if self.random.random() < 0.05:
                self.world.crash_after(self.random.randint(1, 3))
            yield self.random.randrange(len(NAMES))
            self.world.advance(0.25)

    def come_or_go(self, player, room, **fields):
        if not player.connected:
            self.world.resume(player)
        elif self.random.random() < 0.3:
            self.world.drop(player)
        elif room in player.rooms:
            player.start("room.leave", room=room)
            player.rooms.pop(room, None)
        else:
            player.start("room.join", room=room, **fields)

    def members(self, room):
        return {player.user for player in self.players if room in player.rooms}

    def only(self, kind):
        (fields,) = self.world.all(kind).values()
        return fields

    def rename(self, number):
        self.players[number].start("profile.set", name=f"Name{self.random.randrange(1000)}")

    def check_names(self, views):
        for player, view in zip(self.players, views, strict=True):
            assert view.me["name"] == player.call("profile.get")["name"]


def plain(play):
    ann = play.players[0]
    ann.join("field")
    with play.faults():
        replies = []
        for number in play.turns(20):
            replies.append(ann.call("game.collect", room="field"))
            play.come_or_go(play.players[number or 1], "field")
    field = play.only("field")
    assert field["stars"].keys() == field["places"].keys() == play.members("field")
    assert field["stars"]["ann"] == sum(reply["status"] == 0 for reply in replies)


def gems(play):
    world, ann = play.world, play.players[0]
    ann.join("lobby")
    (match,) = {player.join("match") for player in play.players}
    (oid,), players = world.all("match"), play.only("match")["players"]
    world.put(oid, players=players | {"ann": players["ann"] | {"gems": 100}})
    with play.faults():
        for number in play.turns(15):
            play.come_or_go(play.players[number or 1], play.random.choice(("lobby", "lobby", match)))
    world.advance(5)
    connected = {player.user for player in play.players if player.connected}
    assert set(play.only("lobby")["connected"]) == play.members("lobby") & connected
    if oid in world.all("match"):  # its tick pauses after the injected timeouts
        world.advance(TIMEOUT_PAUSE_S.longest)
    assert oid not in world.all("match")
    assert [row["name"] for row in ann.call("best.top")["rows"] if row["score"] >= 100] == ["ann"]


def shooter(play):
    ann = play.players[0]
    (arena,) = {player.join("arena") for player in play.players}
    with play.faults():
        for number in play.turns(12):
            ships = dict(play.only("arena")["ships"])
            own = ships.pop("ann", None)
            for target in [*ships.values()][:1] if own else ():
                angle = atan2(target["y"] - own["y"], target["x"] - own["x"])
                ann.input("arena.fire", room=arena, angle=angle)
            play.come_or_go(play.players[number or 1], arena)
    fields = play.only("arena")
    assert fields["scores"].keys() == play.members(arena) <= fields["ships"].keys()
    assert [row["score"] for row in ann.call("best.top")["rows"]] == [fields["scores"]["ann"]]


def trade(play):
    world, (ann, bob, cat) = play.world, play.players
    (match,) = {player.join("match", mode="storm") for player in play.players}
    with play.faults():
        newcomers = [try_login(world, f"new{number}") for number in range(6)]
        world.advance(6)
    world.advance(3)  # a start that has failed is retried
    assert play.only("match")["playing"]
    world.put(*world.all("match"), goal=-(10**6))  # everyone earns the bonus
    with play.faults():
        for _ in play.turns(12):
            ann.start("match.offer", room=match, to=bob.user, terms={"gold": 1})
            play.come_or_go(cat, match, mode="storm")
    assert {world.fields(player)["gold"] for player in newcomers if player} == {100 + 15}
    assert world.fields(ann)["gold"] == world.fields(bob)["gold"] == 100 + 15 + 25
    scores = {row["name"]: row["score"] for row in ann.call("week.top")["rows"]}
    assert scores["ann"] == scores["bob"] == 25
    assert not ann.call("matches.list")["rooms"]


def try_login(world, name):
    try:
        return world.login(name)
    except ClientError:
        return None


def mmo(play):
    world, views = play.world, [player.world("realm") for player in play.players]
    assert views[0].call("realm.found", name="Owls")["status"] == 0
    for view in views:
        world.place(view, at=(54.7, 74.5))  # beside the banker
        world.put(view, guild="Owls")
    loot = [world.spawn("loot", at=(54.7, 74.5), goods={"gem": 1}) for _ in range(10)]
    deposits, finds = [], []
    with play.faults():
        for number in play.turns(10):
            player = play.players[number]
            deposits.append(player.start("realm.bank", room="realm", give={"gold": 1}, want={}))
            finds.append(player.start("realm.take", room="realm", loot=play.random.choice(loot)))
            play.rename(number)
    paid, found = (sum(reply()["status"] == 0 for reply in replies) for replies in (deposits, finds))
    assert play.only("guild")["bank"] == {"gold": paid}
    bags = sum((Counter(view.me["bag"]) for view in views), Counter())
    assert (bags["gold"], bags["gem"]) == (90 - paid, found)
    assert not world.all("loot"), "the rest has expired"
    play.check_names(views)


def survival(play):
    world, views, oak = play.world, [player.world("wilds") for player in play.players], 10
    trees = [(499, 499 + number) for number in range(len(views))]  # in the camp, where nobody is attacked
    world.advance(0.5)
    for view, (x, y) in zip(views, trees, strict=True):
        world.place(view, at=(x + 1.5, y + 0.5))
    planted = 0
    with play.faults():
        for number in play.turns(15):
            player, (x, y) = play.players[number], trees[number]
            if not world.tile("props", x, y):
                world.set_tile("props", x, y, oak)
                planted += 1
            if play.random.random() < 0.5:
                player.start("wilds.gather", room="wilds", x=x, y=y)
            action = play.random.choice(("wilds.befriend", "wilds.befriend", "wilds.unfriend"))
            player.start(action, room="wilds", other=views[number == 0].me["id"])
            play.rename(number)
    felled = planted - sum(world.tile("props", *tree) == oak for tree in trees)
    assert sum(view.me["bag"]["wood"] for view in views) == 4 * felled
    assert play.only("sky")["turns_at"] > world.now - 0.2, "day and night still alternate"
    friends = {(view.me["id"], friend) for view in views for friend in view.me["friends"]}
    assert friends == {pair[::-1] for pair in friends}
    play.check_names(views)


SCRIPTS = {
    "plain": (plain, {}),
    "gems": (gems, {"SECONDS = 60": "SECONDS = 5"}),
    "shooter": (shooter, {"RADIUS = 22.0": "RADIUS = 200.0", "RANGE = 520.0": "RANGE = 2000.0"}),
    "trade": (trade, {"seconds=60": "seconds=10"}),
    "world": (mmo, {"lasts_s=120": "lasts_s=5"}),
    "survival": (survival, {"DAY_S = 120": "DAY_S = 2", "NIGHT_S = 60": "NIGHT_S = 2"}),
}


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("template", GAMES)
def test_a_template_recovers(template, seed, tmp_path):
    script, edits = SCRIPTS[template]
    play = Play(tmp_path / "game", template, seed, edits)
    script(play)
    play.world.check()
    assert not play.world.parked
    assert not [row for row in play.world.discarded if "refused" in row.discarded]


def test_an_edit_of_the_health_reaches_existing_heroes(tmp_path):
    play = Play(tmp_path / "game", "world", 0, {})
    hero = play.players[0].world("realm")
    edit_plugin(tmp_path / "game", "HERO_HP = 60", "HERO_HP = 90")
    play.world.use([tmp_path / "game" / "plugin"])
    play.world.advance(2)
    assert (hero.me["hp"], hero.me["max_hp"]) == (90, 90)
