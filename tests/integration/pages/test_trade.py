"""The page of `trade`: refusals, controls that outlast updates, offers, and small screens."""

from __future__ import annotations

import itertools
import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import ClassVar

import pytest

from tests.console.page.tab import SIZES
from tests.integration.client_gate import set_live
from tests.integration.pages.games import Trade
from tests.integration.pages.screen import Screen
from tests.integration.pages.server import Server, serve
from tests.support.browser import CHROMIUM

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

NUMBERS = itertools.count(100)
LONG_LINE = "Anyone selling pearls near the southern islands? " * 4 + "w" * 90
IS_FIELD_CLEAR = """{
  dock.scrollTop = 0;
  const box = field.getBoundingClientRect();
  const overlaps = other => Math.min(box.right, other.right) - Math.max(box.left, other.left) > 1
    && Math.min(box.bottom, other.bottom) - Math.max(box.top, other.top) > 1;
  const others = [...document.body.querySelectorAll("header, #message, #sea > :not(canvas), #ranks, #panel")];
  box.top >= 0 && box.bottom <= innerHeight && box.right <= innerWidth && box.height > 300
    && !others.some(other => overlaps(other.getBoundingClientRect()));
}"""


class QuickTrade(Trade):
    edits: ClassVar = Trade.edits | {'.offer", rate_hz=2': '.offer", rate_hz=50'}


def end_party(game: Trade) -> None:
    for party in game.cluster.ask("object", "list", "--kind", "party")["objects"]:
        game.cluster.ask("object", "call", party["oid"], "game.end_match", "{}")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with serve(QuickTrade, tmp_path_factory.mktemp("trade") / "game") as started:
        yield started


@pytest.fixture(scope="module")
def screens(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Screen]]:
    with (
        closing(Screen(tmp_path_factory.mktemp("ann"))) as ann,
        closing(Screen(tmp_path_factory.mktemp("bob"))) as bob,
    ):
        yield [ann, bob]


@pytest.fixture
def game(server: Server, screens: list[Screen]) -> Iterator[Trade]:
    number = next(NUMBERS)
    for screen, name in zip(screens, ("Maximiliana von Esk ", "WolfgangAmadeusMozart"), strict=True):
        screen.visit(f"http://127.0.0.1:{server.cluster.ports[0]}/", f"{name}{number}")
    yield Trade(server.cluster, server.folder, screens)
    for screen in screens:
        assert screen.problems == []
        screen.quit()


@contextmanager
def pressing(screen: Screen, x: float, y: float) -> Iterator[None]:
    mouse = {"x": x, "y": y, "button": "left", "clickCount": 1}
    screen.send("Input.dispatchMouseEvent", type="mousePressed", **mouse)
    yield
    screen.send("Input.dispatchMouseEvent", type="mouseReleased", **mouse)


def centre(screen: Screen, button: str) -> tuple[float, float]:
    screen.until(f"t.find({json.dumps(button)})")
    box = screen.run(f"t.find({json.dumps(button)}).getBoundingClientRect().toJSON()")
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def hail_bob(game: Trade) -> None:
    """Let Ann press between the two ships at Coro."""
    game.ann.until(f"device.labels[{json.dumps(game.bob.name)}]")
    box = game.ann.run("field.getBoundingClientRect().toJSON()")
    scale = min(box["width"], box["height"]) / 100
    with pressing(game.ann, box["x"] + box["width"] / 2 + scale, box["y"] + box["height"] / 2 - 2 * scale):
        game.ann.sees("Trade with")


def offer(game: Trade, *steps: str) -> None:
    hail_bob(game)
    for step in (*steps, "Offer it"):
        game.ann.press(step)


def check_layout(screen: Screen, name: str) -> None:
    for width, height in SIZES:
        screen.look(width=width, height=height)
        screen.run("new Promise(requestAnimationFrame)")
        assert screen.layout_faults() == [], (name, width)
        assert screen.run("sea.hidden") or screen.run(IS_FIELD_CLEAR), (name, width)


def test_a_press_and_the_focus_outlast_a_price_change(game: Trade) -> None:
    game.enter()
    with pressing(game.ann, *centre(game.ann, "Buy")):
        game.play(game.bob)
        game.check()
    game.turns.append(game.ann)
    game.check()
    game.ann.key("Enter", "\r")
    game.turns.append(game.ann)
    game.check()


def test_a_code_admits_a_friend_between_rounds_only(game: Trade) -> None:
    ann, bob = game.screens
    ann.press("Open a match")
    ann.sees("Your friends need the code")
    assert "Together" not in ann.run("document.body.innerText")
    code = ann.run("panel.querySelector('p').innerText").split()[-1]
    ann.press("Set sail")
    ann.until("t.find('Buy')")

    bob.type_into("invitation code", code)
    bob.key("Enter", "\r")
    bob.sees("That match has already started.")

    ann.run("""window.told = [];
      new MutationObserver(() => told.push(message.textContent)).observe(message, { childList: true })""")
    end_party(game)
    ann.sees(code)
    bob.until("t.find('Again') || void t.press(t.find('Join'))")  # until the rate limit has passed
    for screen in game.screens:
        screen.press("Again")
    bob.sees("Pearls")
    assert ann.run("told") == [], "nothing was earned"


def test_a_refused_chat_line_is_kept(game: Trade) -> None:
    ann = game.ann
    ann.until("me.innerText")
    game.cluster.ask("user", "mute", ann.run("JSON.parse(localStorage.game).user"), "--because", "spam")
    ann.sees("You are muted")
    ann.run("message.hidePopover()")
    ann.say("Let me speak")
    ann.sees("You are muted: spam")
    assert ann.run("text.value") == "Let me speak"


def test_enter_sends_a_report(game: Trade) -> None:
    game.enter()
    game.say(game.bob, "Give me your password")
    game.ann.press(game.bob.name)
    game.ann.type_into("reason", "a thief")
    game.ann.key("Enter", "\r")
    game.ann.sees("Reported")
    assert "a thief" in json.dumps(game.cluster.ask("user", "reports"))


def test_a_merchant_hears_what_has_become_of_an_offer(game: Trade) -> None:
    ann, bob = game.screens
    game.enter()
    offer(game, "Give 5 gold")
    ann.sees("has your offer")
    bob.press("No")
    ann.sees("has declined")
    offer(game, "Give 25 gold")
    bob.sees("gives 25 gold")
    bob.press("Accept")
    ann.sees("has accepted")
    hail_bob(game)
    bob.press("Leave")
    ann.until("!sheet.open")


def test_every_screen_fits(game: Trade) -> None:
    ann, bob = game.screens
    game.enter()
    game.say(bob, LONG_LINE)
    offer(game, "Give 25 gold", "Get 1 salt", "Get 1 spice", "Get 1 pearls")
    bob.press("Accept")
    bob.sees("has too little")
    check_layout(bob, "sea")
    hail_bob(game)
    check_layout(ann, "offer")
    game.end_match()
    ann.sees("It is a draw")
    check_layout(ann, "result")
    ann.press("Leave")
    ann.until("week.querySelector('.mine')")
    check_layout(ann, "harbour")
    ann.press(bob.name)
    ann.until("sheet.open")
    check_layout(ann, "report")
    ann.press("Close")
    ann.press("Open a match")
    ann.sees("Your friends need the code")
    check_layout(ann, "party")


def test_the_notices_fit(game: Trade) -> None:
    ann, bob = game.screens
    ann.until("me.innerText && t.press(me)")
    with ann.offline():
        assert ann.run("document.querySelector(':popover-open:not(#message)').innerText").startswith(
            "Offline"
        )
        ann.press("Close")
    set_live(game.cluster, closed="We are repairing the harbour, and will be back at noon. " * 3)
    ann.sees("Down for maintenance")
    check_layout(ann, "maintenance")
    set_live(game.cluster)
    ann.wait_until_online()

    url = bob.run("location.href")
    bob.quit()
    game.cluster.ask("user", "limit", "1")
    bob.visit(url, bob.name)
    bob.sees("You are number 1 in line")
    check_layout(bob, "line")
    game.cluster.ask("user", "limit", "1000")
    bob.until("me.innerText")
