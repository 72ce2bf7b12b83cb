"""The pages of `world` and `survival` on a touch screen: accounts, refusals, panels and their layout."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pytest

from connserver.devtools import scaffold
from tests.console.page.tab import SIZES
from tests.integration.pages.screen import Screen
from tests.support.browser import CHROMIUM
from tests.support.cluster import PATIENT, new_cluster
from tests.support.templates import edit_plugin

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

CHEATS = """
    @method(f"{world.name}.go")
    def go(self, ctx: Context, x: float, y: float) -> None:
        self.teleport((x, y))

    @method(f"{world.name}.get")
    def get(self, ctx: Context, goods: dict[str, int]) -> None:
        self.bag = type(self.bag)({**self.bag, **goods})

    @method(f"{world.name}.fall")
    def fall(self, ctx: Context) -> None:
        self.hurt(ctx, 999)

    def refresh_name("""
SQUARE = (54.7, 74.5)  # between the merchant and the banker
LONG_NAME = "W" * 15
PASSWORD = "correct horse battery"


class Player(Screen):
    """Its page has `world` and `client` as globals."""

    def enter(self, url: str) -> None:
        self.send("Emulation.setTouchEmulationEnabled", enabled=True)
        self.visit(url, "")
        self.wait_for_world()

    def wait_for_world(self) -> None:
        self.until("document.getElementById('scene') && !document.getElementById('loading')")
        self.run("import('./game.js').then(game => { Object.assign(window, game); })")

    def call(self, method: str, **fields: Any) -> None:
        self.run(f"world.call(`${{world.name}}.{method}`, {json.dumps(fields)})")

    def go(self, x: float, y: float) -> None:
        self.call("go", x=x, y=y)
        self.until(f"Math.hypot(world.me.x - {x}, world.me.y - {y}) < 0.1")

    def rename(self, name: str) -> None:
        self.run(f"client.call('profile.set', {{ name: '{name}' }})")
        self.sees(name)

    def tap(self, condition: str, rise: float = 0.45) -> None:
        """Touch the entity for which a condition on `it` holds."""
        entity = f"[...world.entities.values()].find(it => it !== world.me && {condition})"
        self.until(f"{entity} && Math.hypot({entity}.x - world.me.x, {entity}.y - world.me.y) < 4")
        point = self.run(f"""import("./stage.js").then(async ({{ pointOf }}) => {{
            for (const _ of [1, 2]) await new Promise(requestAnimationFrame);
            const corner = pointOf({{ clientX: 0, clientY: 0 }}), it = {entity};
            const pixel = pointOf({{ clientX: 1, clientY: 0 }}).x - corner.x;
            return {{ x: (it.x - corner.x) / pixel, y: (it.y - {rise} - corner.y) / pixel }};
        }})""")
        self.send("Input.dispatchTouchEvent", type="touchStart", touchPoints=[point])
        self.send("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])

    def tap_named(self, name: str) -> None:
        self.tap(f"it.fields.name === '{name}'")

    @contextmanager
    def pressing(self, name: str) -> Iterator[None]:
        self.until(f"t.find('{name}')")
        box = self.run(f"t.find('{name}').getBoundingClientRect().toJSON()")
        mouse = {"x": box["x"] + 20, "y": box["y"] + 20, "button": "left", "clickCount": 1}
        self.send("Input.dispatchMouseEvent", type="mousePressed", **mouse)
        yield
        self.send("Input.dispatchMouseEvent", type="mouseReleased", **mouse)

    def check_layout(self, name: str) -> None:
        faults = []
        for width, height in (*SIZES, SIZES[1]):
            self.send("Emulation.setTouchEmulationEnabled", enabled=width < 1000)
            self.look(width=width, height=height)
            self.until(f"innerWidth === {width} && scene.width === {width}")
            faults += [f"{name} at {width}: {fault}" for fault in self.layout_faults()]
        assert not faults, "\n".join(faults)


@pytest.fixture(scope="module")
def browsers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Player]]:
    with (
        closing(Player(tmp_path_factory.mktemp("ann"))) as ann,
        closing(Player(tmp_path_factory.mktemp("bob"))) as bob,
    ):
        yield [ann, bob]


@pytest.fixture(scope="module")
def url(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    folder = tmp_path_factory.mktemp(request.param) / "game"
    scaffold.scaffold(scaffold.Game(name="game", gateway_port=9000), folder, request.param)
    edit_plugin(folder, "\n    def refresh_name(", CHEATS)
    if request.param == "world":
        edit_plugin(folder, '.invite", rate_hz=1', '.invite", rate_hz=50')
        edit_plugin(folder, '.found", rate_hz=1', '.found", rate_hz=50')
    else:
        edit_plugin(folder, "DAY_S = 120", "DAY_S = 1200")
    settings = f'{PATIENT}[gateway]\nfiles = "{folder / "web"}"\n[auth]\nprovider = "plugin"\n'
    with new_cluster(nodes=1, groups=1, plugins=[folder / "plugin"], more=settings) as cluster:
        yield f"http://127.0.0.1:{cluster.up().ports[0]}/"
        assert cluster.down() == 0


@pytest.fixture
def players(url: str, browsers: list[Player]) -> Iterator[list[Player]]:
    for player in browsers:
        player.enter(url)
    yield browsers
    for player in browsers:
        assert player.problems == []
        player.quit()


def in_templates(*names: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("url", names, indirect=True)


def open_account(player: Player) -> None:
    player.press("Bag")
    player.press("Your name and account")
    player.sees("Register")


def submit_account(player: Player, button: str) -> None:
    fields = f"t.find('{button}').form.elements"
    player.run(f"{fields}.name.value = 'Captain'; {fields}.password.value = '{PASSWORD}'")
    player.press(button)


@in_templates("world", "survival")
def test_a_hero_outlives_its_browser(players: list[Player]) -> None:
    old, new = players
    old.call("get", goods={"gem": 77})
    hero = old.run("world.me.id")
    open_account(old)
    old.check_layout("account")
    submit_account(old, "Register")
    old.sees("You are registered")
    old.run("window.steers = []; world.steer = (...vector) => steers.push(vector)")
    for focus in ("document.activeElement.blur()", "t.find('Close').focus()", "t.field('Name').focus()"):
        old.run(focus)
        with old.holding("KeyD"):
            assert old.run("steers") == []

    open_account(new)
    submit_account(new, "Sign in")
    new.press("Leave it and sign in")
    new.sees("Welcome back")
    new.wait_for_world()
    assert new.run("[world.me.id, world.me.fields.bag.gem]") == [hero, 77]
    old.sees("on another device")


@in_templates("world", "survival")
def test_a_death_and_a_refused_line_say_so(players: list[Player]) -> None:
    ann, _ = players
    ann.rename(LONG_NAME + "a")
    ann.run("""for (let number = 0; number < 4; number++) {
        say.firstElementChild.value = `${number} ${"a long line of chat ".repeat(5)}`;
        say.requestSubmit();
    }""")
    ann.sees("too fast")
    ann.until("say.firstElementChild.value.includes('3 a long line')")
    ann.run("world.call(`${world.name}.go`, { x: world.me.x + 35, y: world.me.y - 20 })")
    ann.call("fall")
    ann.sees("You were defeated")
    ann.check_layout("field")


@in_templates("world")
def test_an_offer_is_checked_and_answered(players: list[Player]) -> None:
    ann, bob = players
    for player, name, shift in ((ann, "b", 0), (bob, "c", 2)):
        player.rename(LONG_NAME + name)
        player.go(SQUARE[0], SQUARE[1] + 2 + shift)
    ann.press("Bag")
    ann.press("Offer a trade")
    ann.type_into("give sword", "1")
    ann.type_into("want gold", "-3")
    ann.press("Show the offer")
    assert ann.run("document.activeElement.name") == "want gold"  # the browser explains it
    ann.type_into("want gold", "3")
    ann.press("Show the offer")
    ann.sees("You have 0 × sword")
    ann.check_layout("offer")
    ann.call("get", goods={"sword": 1})
    ann.press("Show the offer")
    ann.sees("can now accept")
    ann.press("Bag")
    ann.check_layout("bag")

    bob.tap_named(LONG_NAME + "b")
    bob.press("Decline")
    ann.sees("has declined")
    bob.tap_named(LONG_NAME + "b")
    bob.sees("3 gold")
    bob.check_layout("hero")
    with bob.pressing("Accept"):
        ann.call("offer", give={"sword": 1}, want={"gold": 30})
        bob.sees("Show the new offer")
    bob.press("Show the new offer")
    bob.sees("30 gold")
    bob.press("Accept")
    ann.sees("has accepted")


@in_templates("world")
def test_a_press_survives_an_update_of_the_shop(players: list[Player]) -> None:
    ann, _ = players
    ann.go(*SQUARE)
    ann.tap_named("merchant")
    with ann.pressing("Buy 10"):
        ann.call("get", goods={"potion": 7})
        ann.sees("potion × 7")
    ann.sees("potion × 8")
    ann.check_layout("shop")


@in_templates("world")
def test_a_guild_from_founding_to_leaving(players: list[Player]) -> None:
    ann, bob = players
    guild = "W" * 16
    bob.rename("Guildless")
    ann.go(*SQUARE)
    bob.go(SQUARE[0], SQUARE[1] + 1.5)
    ann.tap_named("banker")
    ann.type_into("Name of your guild", "no spaces")
    ann.press("Found")
    ann.sees("letters and digits")
    assert ann.run("panel.querySelector('input').value") == "no spaces"
    ann.check_layout("banker")
    ann.type_into("Name of your guild", guild)
    ann.press("Found")
    ann.press("Store")
    ann.sees("you have 20")

    ann.press("Close")
    ann.tap_named("Guildless")
    ann.press(f"Invite to {guild}")
    bob.sees(f"Join {guild}?")
    bob.check_layout("invitation")
    bob.press("Close")
    ann.press(f"Invite to {guild}")
    bob.press("Join")
    bob.sees("You have joined")

    ann.press("Close")
    for player in players:
        player.tap_named("banker")
        player.sees("10 gold")
    ann.check_layout("bank")
    bob.press("Take")
    ann.until("/(^|\\s)0 gold/.test(panel.innerText)")
    ann.press("Leave the guild")
    ann.until("t.find('Leave').dispatchEvent(new MouseEvent('click', { detail: 2 }))")  # of a double click
    ann.check_layout("leave")
    ann.press("Leave")
    ann.sees("You have left")


@in_templates("survival")
def test_friends_hear_of_each_other_and_share_a_chest(players: list[Player]) -> None:
    ann, bob = players
    for player, name, x in ((ann, "b", 491.5), (bob, "c", 493.5)):
        player.rename(LONG_NAME + name)
        player.go(x, 501.5)
    ann.tap_named(LONG_NAME + "c")
    ann.sees("Ask to be friends")
    ann.check_layout("survivor")
    ann.press("Ask to be friends")
    ann.sees("Request sent")
    bob.sees("wants to be friends")
    bob.tap_named(LONG_NAME + "b")
    bob.press("Accept")
    ann.sees("You have a new friend")
    ann.press("Bag")
    ann.press("Upgrade: 5 gems")
    ann.sees("That takes 5 × gem, and you have 0")
    ann.check_layout("menu")
    ann.press("Close")

    ann.call("get", goods={"wood": 16})
    ann.call("build", piece="chest", x=492, y=501)
    for player in players:
        player.tap("it.kind === 'chest'", rise=0)
        player.sees("0 × wood")
    ann.press("Store")
    bob.sees("10 × wood")
    bob.check_layout("chest")
