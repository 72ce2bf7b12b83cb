"""The console in a browser, with a game that runs under `cs-cluster dev`."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import PATIENT, new_cluster
from tests.support.forked import start_command

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

SETTINGS = f'{PATIENT}[auth]\nprovider = "plugin"\n[gateway]\nallowed_origins = ["https://example.com"]\n'
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def game(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return shutil.copytree(Path(__file__).with_name("fair"), tmp_path_factory.mktemp("game") / "fair")


@pytest.fixture(scope="module")
def browser(game: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tab]:
    with new_cluster(nodes=1, groups=1, plugins=[game], more=SETTINGS) as cluster:
        with (cluster.folder / "up.err").open("w") as errors:
            cluster.process = start_command(
                [*cluster.words, "dev", "--json"], cluster.environ(), errors.fileno()
            )
        assert cluster.process.stdout.readline(), cluster.errors()
        with closing(Tab(tmp_path_factory.mktemp("profile"))) as tab:
            tab.look(width=1280, height=900)
            tab.open(cluster.ask("console")["address"])
            tab.press("Playground")
            tab.press("Log in")
            yield tab


@pytest.fixture
def tab(browser: Tab) -> Iterator[Tab]:
    browser.press("Playground")
    yield browser
    assert not browser.run("document.querySelectorAll('main img').length") and not browser.problems


def log_in(tab: Tab, user: str) -> None:
    tab.press("Add player")
    tab.fill("user", user)
    tab.press("Log in")
    tab.sees(f"Player {user}")


def choose(tab: Tab, title: str) -> None:
    tab.until(f"[...t.field('Method').options].some(each => each.value === '{title}' && !each.disabled)")
    tab.fill("Method", title)


def call(tab: Tab, title: str, **fields: str) -> None:
    choose(tab, title)
    for name, text in fields.items():
        tab.fill(name, text)
    tab.press("Call")


def shows(tab: Tab, section: str, text: str) -> None:
    tab.until(f"document.getElementById('{section}').innerText.includes({json.dumps(text)})")


def test_the_games_login_handler_decides_and_integers_stay_exact(tab: Tab) -> None:
    tab.press("Add player")
    tab.press("More fields")
    tab.fill("JSON", '{"password": "wrong"}')
    tab.press("Log in")
    tab.sees("unauthorized")
    tab.fill("JSON", '{"password": "sesame"}')
    tab.press("Log in")
    call(tab, "fair.judge", points=str(2**53 - 1))
    shows(tab, "events", f'fair.judged {{"points":{2**53 - 1}}}')
    tab.run(
        "{ const { send } = WebSocket.prototype; window.sent = '';"
        "WebSocket.prototype.send = function (text) { sent += text; send.call(this, text); } }"
    )
    call(tab, "fair.judge", points=str(2**63 - 1))
    tab.until(f"sent.includes('\"points\":{2**63 - 1},') && document.querySelector('#calls .bad')")


def test_a_form_is_made_from_the_types_and_follows_a_reload(tab: Tab, game: Path) -> None:
    log_in(tab, "ann")
    call(tab, "fair.order")
    tab.sees("at.0: enter a number.")
    tab.press("Add item")
    call(tab, "fair.order", size='"large"', **{"item 0": "3", "item 1": "true"})
    shows(tab, "calls", "[Item(size='large', count=1)] (3, True) None")
    source = game / "main.py"
    source.write_text(source.read_text().replace("count: int = 1", "count: int = 1\n    colour: str = ''"))
    tab.fill("colour", "red")
    tab.press("Call")
    shows(tab, "calls", "[Item(size='large', count=1, colour='red')] (3, True) None")


def test_methods_of_objects_and_avatars(tab: Tab) -> None:
    log_in(tab, "bob")
    call(tab, "guild.donate", guild="guild:red", gold="5")
    shows(tab, "calls", '{"result":5}')
    call(tab, "join yard")
    call(tab, "yard.wear in yard", hat=MARKUP)
    shows(tab, "state", MARKUP)
    call(tab, "avatar.walk in yard", x="4.25", y="0.5")
    shows(tab, "state", "4.25")
    call(tab, "leave yard")
    shows(tab, "events", "left yard")


def test_a_phone_shows_the_reply_beside_rounded_state(tab: Tab) -> None:
    tab.look(width=390, height=700)
    log_in(tab, "pia")
    call(tab, "join yard")
    call(tab, "avatar.walk in yard", x="1.123456", y="0.5")
    tab.until("[...document.querySelectorAll('#state code')].some(code => code.textContent === '1.12')")
    assert tab.run("calls.getBoundingClientRect().top") >= 0
    assert tab.run("document.querySelector('#state code').getBoundingClientRect().bottom < innerHeight")
    assert tab.run("document.documentElement.scrollWidth <= innerWidth")
    tab.look(width=1280, height=900)


def test_an_offline_player_catches_up(tab: Tab) -> None:
    for user in ("cleo", "dot"):
        log_in(tab, user)
        call(tab, "join table", room="table:1", greeting=user)
        shows(tab, "state", "Room table:1")
    tab.press("Drop connection")
    shows(tab, "events", "session resumed")
    tab.press("Go offline")
    call(tab, "table.say in table:1", text="late")
    tab.press("cleo")
    call(tab, "table.say in table:1", text=MARKUP)
    shows(tab, "state", MARKUP)
    tab.press("dot")
    shows(tab, "calls", "Waiting for the reply")
    tab.press("Go online")
    shows(tab, "events", MARKUP)
    shows(tab, "state", f'["cleo", "dot", "{MARKUP}", "late"]')


def test_a_room_shows_its_fast_fields_and_unused_features_are_no_errors(tab: Tab) -> None:
    log_in(tab, "eve")
    call(tab, "join table", room="table:2")
    call(tab, "table.push in table:2", to="0.5")
    shows(tab, "calls", "bad_argument")
    call(tab, "table.push in table:2", to="4711")
    shows(tab, "state", "4711")
    tab.press("Room table:2")
    tab.until("document.querySelector('[aria-labelledby=fast]').innerText.includes('4711')")
    for page, remedy in (("eve", "history is disabled"), ("SQL", "sql_views"), ("Reports", "Moderation")):
        tab.press(page)
        tab.until(f"document.querySelector('h1').innerText === '{page}'")
        tab.sees(remedy)
        assert tab.run("document.querySelectorAll('.problem').length") == 0
