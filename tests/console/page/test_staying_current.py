"""The console's pages follow the game, and its dialogs act only on what they show."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.console.page.answers import GUEST, change, details, player, room, thing
from tests.console.page.canned import CannedConsole, go
from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import wait_for

pytestmark = [
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

ANN = f"{7:016x}"
NO_DIALOG = "!document.querySelector('dialog')"


@pytest.fixture
def timeless_tab(tab: Tab, console: CannedConsole) -> Iterator[Tab]:
    """Its clock is the variable `now`. Reads take no time on it, so the page never pauses after one."""
    tab.run("window.now = Date.now(); Date.now = () => now")
    yield tab
    tab.open(console.url)


def set_fields(console: CannedConsole, **fields: object) -> None:
    console.answers["object.get"] = lambda _: {**thing(7), "name": "ann", "fields": fields}


def wait_for_polls(console: CannedConsole, polls: int) -> None:
    total = len(console.sent("live")) + polls
    wait_for("the page to poll the status", lambda: len(console.sent("live")) >= total)


def test_a_room_follows_the_game_until_it_ends(tab: Tab, console: CannedConsole) -> None:
    go(tab, "#/rooms/lobby")
    tab.sees("carla")
    console.answers["room.get"] = lambda _: {**room(9), "members": 1}
    console.answers["room.who"] = lambda _: {"members": [GUEST], "next": ""}
    console.commit()
    tab.sees("Sharky")
    tab.until("document.querySelector('.facts').innerText.startsWith('1 member')")
    tab.press("Close room…")
    tab.sees("1 member will be removed")
    console.refusals["room.get"] = "not_found", "there is no room lobby"
    console.commit()
    tab.until(NO_DIALOG)
    tab.sees("Nothing was done")
    assert "Members" not in tab.run("document.querySelector('main').innerText")


def test_an_idle_cluster_is_asked_only_for_its_status(timeless_tab: Tab, console: CannedConsole) -> None:
    tab = timeless_tab
    go(tab, "#/players/ann")
    tab.sees("Show earlier changes")
    wait_for_polls(console, 2)
    console.calls.clear()
    wait_for_polls(console, 3)
    assert {name for name, _ in console.calls} == {"live"}
    tab.sees("Live")


def test_an_audited_page_says_when_it_was_read(tab: Tab, console: CannedConsole) -> None:
    go(tab, "#/ledger")
    tab.sees("Read at")
    console.commit()
    wait_for_polls(console, 3)
    assert len(console.sent("ledger.list")) == 1
    tab.press("Refresh")
    wait_for("another read", lambda: len(console.sent("ledger.list")) == 2)


def test_a_page_without_a_connection_says_when_it_was_read(tab: Tab, console: CannedConsole) -> None:
    go(tab, "#/rooms")
    tab.sees("match:7")
    console.refusals["live"] = "refused", "no gossip process answers"
    tab.sees("No connection. Read at")


def test_an_update_keeps_the_focus_and_half_typed_text(tab: Tab, console: CannedConsole) -> None:
    go(tab, f"#/objects/{ANN}")
    tab.press("Edit title")
    tab.fill("title", "the Bo")
    set_fields(console, gold=8, title="the Brave")
    console.commit()
    tab.until("document.querySelector('.fields code').innerText === '8'")
    tab.send("Input.insertText", text="ld")
    tab.until("t.find('Save title')")
    tab.key("Enter", "\r")
    tab.until(NO_DIALOG)
    assert console.sent("object.put")[0]["fields"] == {"title": "the Bold"}


def test_an_update_waits_for_a_selection_to_end(timeless_tab: Tab, console: CannedConsole) -> None:
    tab = timeless_tab
    go(tab, f"#/objects/{ANN}")
    tab.sees("the Brave")
    tab.run("getSelection().selectAllChildren(document.querySelector('.fields code'))")
    set_fields(console, gold=4242)
    console.commit()
    wait_for_polls(console, 3)
    tab.run("now += 5000")
    tab.sees("Read at")
    assert tab.run("getSelection().toString()") == "7"
    tab.run("getSelection().empty()")
    tab.sees("4242")


def test_an_edit_is_based_on_the_value_that_it_began_with(tab: Tab, console: CannedConsole) -> None:
    set_fields(console, ships=["skiff"])
    go(tab, f"#/objects/{ANN}")
    tab.press("Edit ships")
    tab.fill("ships", '["skiff", "cog"]')
    set_fields(console, ships=["skiff", "galleon"])
    console.commit()
    tab.sees("galleon")
    console.refusals["object.put"] = "stale", "ships has changed"
    tab.press("Save ships")
    tab.sees("ships has changed")
    assert tab.run("!t.find('Save ships')")
    del console.refusals["object.put"]
    tab.press("Start over")
    tab.until("""t.field('ships').value === '["skiff","galleon"]'""")
    tab.press("Save ships")
    tab.until(NO_DIALOG)
    bases = [sent["based_on"]["ships"] for sent in console.sent("object.put")]
    assert bases == [["skiff"], ["skiff", "galleon"]]


def test_an_edit_keeps_line_breaks(tab: Tab, console: CannedConsole) -> None:
    set_fields(console, motto="one\ntwo")
    go(tab, f"#/objects/{ANN}")
    tab.press("Edit motto")
    tab.until("t.field('motto').value === 'one\\ntwo'")
    tab.press("Cancel")


def test_a_second_penalty_has_no_default_duration(tab: Tab, console: CannedConsole) -> None:
    go(tab, f"#/players/{GUEST}")
    tab.press("Mute Sharky…")
    tab.sees(f"Mute Sharky ({GUEST})?")
    tab.sees("Sharky is already muted permanently, by anna.")
    assert tab.run("document.querySelector('dialog form').checkValidity()") is False
    tab.press("Cancel")


def test_back_closes_a_dialog_and_returns_to_the_same_page_of_a_list(tab: Tab) -> None:
    go(tab, "#/players")
    tab.press("Next")
    tab.press("player-77")
    tab.press("Ban player-77…")
    tab.until("document.querySelector('dialog')")
    tab.run("history.back()")
    tab.until(f"{NO_DIALOG} && t.find('player-77')")


def test_a_double_press_does_not_confirm_a_dialog(tab: Tab, console: CannedConsole) -> None:
    console.answers["user.show"] = lambda given: {**details(given), "player": player(7)}  # without an account
    go(tab, "#/players/ann")
    tab.press("Reset password…")
    tab.until("t.find('Create password')")
    tab.run(
        "t.find('Create password').dispatchEvent(new MouseEvent('click', { detail: 2, cancelable: true }))"
    )
    tab.key("Enter", "\r")
    tab.until(NO_DIALOG)
    assert console.sent("user.reset-password") == []


def test_a_display_name_follows_the_game(tab: Tab, console: CannedConsole) -> None:
    go(tab, f"#/players/{GUEST}")
    tab.until("t.find('Ban Sharky…')")
    console.answers["user.names"] = lambda _: {"names": {GUEST: "Dolphin"}}
    console.commit()
    tab.until("document.querySelector('main h1').innerText === 'Dolphin'")
    tab.open(console.url)  # it forgets the name


def test_a_players_world_links_to_its_map(tab: Tab, console: CannedConsole) -> None:
    hero = {**player(1), "rooms": ["cs.watch:5bca", "realm"], "worlds": ["realm"]}
    console.answers["user.list"] = lambda _: {"users": [hero], "next": ""}
    go(tab, "#/players")
    tab.until("t.find('realm').hash === '#/worlds?world=realm'")
    assert "cs.watch" not in tab.run("document.body.innerText")


def test_a_one_time_password_outlasts_the_next_notice(tab: Tab) -> None:
    go(tab, "#/players/ann")
    for name in ("Reset password…", "Create password", "Unmute"):
        tab.press(name)
    tab.sees("no longer muted")
    tab.sees("x7Kq")
    go(tab, "#/backups")
    tab.until("!document.querySelector('.notice')")


def test_an_operator_is_not_linked_like_a_player(tab: Tab, console: CannedConsole) -> None:
    changes = [{**change(1, "operator anna"), "is_operator": True}, change(2, GUEST)]
    console.answers["object.history"] = lambda _: {"changes": changes, "more": False}
    go(tab, f"#/objects/{ANN}")
    tab.until("t.find('Sharky')")
    tab.sees("operator anna")
    assert tab.run("!t.find('operator anna')")


def test_a_players_history_folds_away_the_bookkeeping(tab: Tab, console: CannedConsole) -> None:
    changes = [change(1), {**change(2), "kind": "noon-clock"}]
    console.answers["user.history"] = lambda _: {"changes": changes, "skipped_kinds": ["noon-clock"]}
    go(tab, "#/players/ann")
    tab.sees("Also show 1 change")
    assert "noon-clock" not in tab.run("document.body.innerText")
    tab.run("t.field('Also show').click()")
    tab.sees("noon-clock")


def test_the_list_of_players_can_be_limited_to_those_online(tab: Tab, console: CannedConsole) -> None:
    tab.press("8,000 players are online.")
    tab.until("t.field('Online only').checked && t.find('player-7')")
    assert console.sent("user.list")[0]["online"]


def test_a_new_login_url_works_in_an_open_tab(tab: Tab, console: CannedConsole) -> None:
    console.refusals["live"] = "login", "the login has expired"
    tab.sees("You are not logged in")
    console.reset()
    go(tab, "#token=once")
    tab.sees("Cluster is healthy")
