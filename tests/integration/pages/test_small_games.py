"""The pages of `gems`, `plain` and `shooter`: refusals, panels that follow the game, and small screens."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import lru_cache
from typing import Any, ClassVar

import pytest

from tests.console.page.tab import SIZES
from tests.integration.pages.games import Game, Gems, Plain, Shooter
from tests.integration.pages.screen import Screen
from tests.integration.pages.server import Server, serve
from tests.support.browser import CHROMIUM

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

NUMBERS = itertools.count(100)
LONG_NAME = "WolfgangAmadeusMozartOfSalzburg"
ALL_SIZES = (*SIZES, (667, 375))
REFUSED = "Not today, sorry"
REFUSE = f"""
from connserver import Refused

def refuse(name: str, prefix: str) -> None:
    if name.startswith(prefix):
        raise Refused("game.no", "{REFUSED}")
"""
AWARD = """
from connserver import Object

@plugin.internal
def award(ctx: Context, me: Object) -> None:
    best.submit(ctx, me.named, 5)
"""
RECORD_LABELS = """{
  const pen = CanvasRenderingContext2D.prototype, { fillText } = pen;
  window.drawn = {};
  pen.fillText = function (text, x, y, most = Infinity) {
    const scale = this.getTransform().a * this.canvas.clientWidth / this.canvas.width;
    const width = Math.min(most, this.measureText(text).width);
    const size = parseFloat(/[\\d.]+px/.exec(this.font));
    const left = x - width * { center: .5, right: 1, start: 0, left: 0 }[this.textAlign];
    const isInside = left >= 0 && y >= .7 * size && (left + width) * scale <= this.canvas.clientWidth + 1;
    drawn[text] = { pixels: size * scale, isInside };
    fillText.call(this, text, x, y, Math.min(most, 1e6));
  };
}"""


class StrictGems(Gems):
    addition = Gems.addition + REFUSE + AWARD
    edits = Gems.edits | {
        "if len(self.connected) <": 'refuse(member.name, "NoChat")\n        if len(self.connected) <',
        "self.players[member.key] = {": 'refuse(member.name, "NoPlay")\n        self.players[member.key] = {',
        "rate_hz=2": "rate_hz=0.1",
    }


class StrictPlain(Plain):
    addition = REFUSE
    edits: ClassVar = {
        "if len(self.stars) >=": 'refuse(member.name, "NoPlay")\n        if len(self.stars) >=',
        '.collect", rate_hz=5': '.collect", rate_hz=0.1',
        'self.places[member.key] = {"x": min': 'refuse(member.name, "NoMove")\n'
        '        self.places[member.key] = {"x": min',
    }


class StrictShooter(Shooter):
    edits = Shooter.edits | {
        "self.names[member.key] =": 'assert not member.name.startswith("Bug")\n'
        "        self.names[member.key] ="
    }


Start = Callable[..., Any]


@pytest.fixture(scope="module")
def screens(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Screen]]:
    with (
        closing(Screen(tmp_path_factory.mktemp("ann"))) as ann,
        closing(Screen(tmp_path_factory.mktemp("bob"))) as bob,
    ):
        ann.send("Emulation.setTouchEmulationEnabled", enabled=True)
        ann.send("Page.addScriptToEvaluateOnNewDocument", source=RECORD_LABELS)
        yield [ann, bob]


@pytest.fixture(scope="module")
def server_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[type[Game]], Server]]:
    """Keeps one cluster running, which the consecutive tests of a template share."""
    with ExitStack() as running:

        @lru_cache(maxsize=1)
        def switch_to(kind: type[Game]) -> Server:
            running.close()
            return running.enter_context(serve(kind, tmp_path_factory.mktemp(kind.template) / "game"))

        yield switch_to


@pytest.fixture
def start(server_of: Callable[[type[Game]], Server], screens: list[Screen]) -> Iterator[Start]:
    """Opens a template for new players, whose names begin with the given ones."""

    used: list[Screen] = []

    def visit(kind: type[Game], *names: str) -> Game:
        server = server_of(kind)
        for screen, name in zip(screens, names, strict=False):
            screen.visit(f"http://127.0.0.1:{server.cluster.ports[0]}/", f"{name}{next(NUMBERS)}")
            used.append(screen)
        return kind(server.cluster, server.folder, screens)

    yield visit
    for screen in used:
        screen.quit()


def box(screen: Screen, selector: str) -> Any:
    return screen.run(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")


def tap(screen: Screen, selector: str, x: float = 0.5, y: float = 0.5) -> None:
    """Touch an element at a fraction of its width and height."""
    area = box(screen, selector)
    point = {"x": area["x"] + x * area["width"], "y": area["y"] + y * area["height"]}
    screen.send("Input.dispatchTouchEvent", type="touchStart", touchPoints=[point])
    screen.send("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])


def each_size(screen: Screen) -> Iterator[tuple[int, int]]:
    for width, height in ALL_SIZES:
        screen.look(width=width, height=height)
        screen.run(
            "scrollTo(0, 0); new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))"
        )
        assert screen.layout_faults() == [], (width, height)
        yield width, height


def assert_field_fills_the_screen(screen: Screen, width: int, height: int) -> None:
    field = box(screen, "#field")
    assert field["top"] >= 0 and field["bottom"] <= height, (width, height)
    assert field["width"] >= 0.7 * min(width, height), (width, height)


def own_label(screen: Screen) -> Any:
    return screen.run(f"Object.entries(drawn).find(([text]) => text.startsWith('{screen.name}'))[1]")


# --- gems ---


@pytest.mark.ci
def test_gems_keeps_chat_lines_that_are_refused(start: Start) -> None:
    ann = start(StrictGems, "Ann").ann
    ann.sees("online")
    ann.say("first")
    ann.until("log.innerText.includes('first')")
    ann.say("second")
    ann.until("text.value === 'second'")
    ann.sees("too fast")
    # The player goes on typing before the refusal arrives.
    ann.run("say.requestSubmit(); text.value = 'third'")
    ann.until("text.value === 'second third'")
    assert "lobby.say" not in ann.run("document.body.innerText")


def test_gems_refuses_a_long_line_instead_of_cutting_it(start: Start) -> None:
    ann = start(StrictGems, "Ann").ann
    ann.sees("online")
    ann.run("text.value = 'x'.repeat(201); say.requestSubmit()")
    ann.sees("at most 200")
    assert ann.run("text.value.length") == 201


def test_gems_shows_why_a_room_refuses(start: Start) -> None:
    game = start(StrictGems, "NoChat", "NoPlay")
    game.ann.sees(REFUSED)
    game.bob.press("Play")
    game.bob.sees(REFUSED)
    game.bob.until("t.find('Try again')")


def test_gems_says_that_its_chat_has_closed(start: Start) -> None:
    game = start(StrictGems, "Ann")
    game.ann.sees("online")
    game.cluster.ask("room", "close", "lobby")
    game.ann.sees("The chat has closed")


def test_gems_updates_the_leaderboard_of_an_idle_page(start: Start) -> None:
    game = start(StrictGems, "Ann")
    game.ann.until("best.children.length")
    game.cluster.ask("object", "call", f"user:{game.ann.name}", "game.award", "{}")
    game.ann.until(f"best.innerText.includes('{game.ann.name}')")


def test_gems_fits_every_screen(start: Start) -> None:
    game = start(StrictGems, LONG_NAME, LONG_NAME)
    ann = game.ann
    game.bob.sees("online")
    game.say(game.bob, "W" * 120 + " and some ordinary words")
    game.enter()
    game.play(game.bob)
    ann.run("scrollTo(0, 0)")
    tap(ann, "#field", 0.02, 0.02)
    ann.until(f"device.labels['{ann.name}'][1] < 60")
    for size in each_size(ann):
        assert_field_fills_the_screen(ann, *size)
        assert own_label(ann)["isInside"] and own_label(ann)["pixels"] >= 10
        assert box(ann, "#log")["bottom"] <= box(ann, "#say")["top"], "the newest line is in view"
    game.end_match()
    ann.sees("has won")
    ann.until(f"best.innerText.includes('{game.bob.name}')")
    for _ in each_size(ann):
        assert ann.run("[panel, best].every(part => part.scrollWidth <= part.clientWidth)")


# --- plain ---


def test_plain_shows_each_refusal(start: Start) -> None:
    game = start(StrictPlain, "NoMove", "NoPlay")
    game.bob.sees(REFUSED)
    assert game.bob.run("collect.disabled")
    game.ann.press("Collect a star")
    game.ann.press("Collect a star")
    game.ann.sees("too fast")
    tap(game.ann, "#field")
    game.ann.sees(REFUSED)
    game.ann.sees(f"you are {game.ann.name}")


def test_plain_fits_every_screen(start: Start) -> None:
    ann = start(StrictPlain, LONG_NAME).ann
    ann.until("t.find('Collect a star')")
    tap(ann, "#field", 0.97, 0.03)
    ann.until(f"device.labels['{ann.name}: 0 ★'][1] < 80")
    for width, height in each_size(ann):
        assert_field_fills_the_screen(ann, width, height)
        assert box(ann, "#collect")["bottom"] <= height
        assert own_label(ann)["isInside"] and own_label(ann)["pixels"] >= 10


def test_plain_says_that_its_room_has_closed(start: Start) -> None:
    game = start(StrictPlain, "Ann")
    game.ann.until("t.find('Collect a star')")
    game.cluster.ask("room", "close", "field")
    game.ann.sees("Reload the page")


# --- shooter ---


def test_shooter_explains_a_failed_join(start: Start) -> None:
    ann = start(StrictShooter, "Bug").ann
    ann.sees("Reload the page to play")
    assert not any(word in ann.run("notice.innerText") for word in ("plugin", "handler", "incident", ".."))


def test_shooter_fires_on_a_short_tap(start: Start) -> None:
    game = start(StrictShooter, "Ann")
    game.ann.until(f"device.labels['{game.ann.name}']")
    assert game.ann.run("""import("./controls.js").then(({ isFiring }) => {
      const touch = { pointerType: "touch", pointerId: 7, clientX: innerWidth - 20, clientY: 300 };
      for (const type of ["pointerdown", "pointerup"]) dispatchEvent(new PointerEvent(type, touch));
      return isFiring();
    })""")


def test_shooter_keeps_the_arena_in_view(start: Start) -> None:
    game = start(StrictShooter, LONG_NAME, LONG_NAME)
    ann = game.ann
    game.enter()
    ann.run("""document.querySelector("h1").textContent = "the-longest-name-a-game-can-have";
      const other = scores.querySelector("li:not(.me)");
      scores.prepend(...Array.from({ length: 6 }, () => other.cloneNode(true)))""")
    for width, height in each_size(ann):
        scores = box(ann, "aside")
        assert scores["width"] * scores["height"] < 0.1 * width * height
        assert box(ann, "header")["right"] <= scores["left"]
        assert ann.rows("#scores .me") == [[ann.name, "0"]]
        assert own_label(ann)["pixels"] >= 10
