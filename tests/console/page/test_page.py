"""What the console's page shows, and which requests its actions send."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from tests.console.page import answers
from tests.console.page.answers import PLAN, alert, change, drilled, status, thing
from tests.console.page.canned import CannedConsole, go
from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM

pytestmark = [
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

ANN = f"{7:016x}"
MUTE = {"until": None, "because": "sold gold", "by": "anna"}


def test_the_token_is_removed_from_the_url(tab: Tab, console: CannedConsole) -> None:
    tab.open(f"{console.url}#token=once")
    tab.sees("Cluster is healthy")
    assert tab.run("location.href") == console.url
    tab.open(f"{console.url}#token=once")  # the link a second time: the login still counts
    tab.sees("Cluster is healthy")


def test_the_page_starts_although_files_fail_to_load(tab: Tab, console: CannedConsole) -> None:
    console.failing = {"table.js", "styles/map.css"}
    tab.open(f"{console.url}#token=once")
    tab.sees("Cluster is healthy")
    assert not console.failing


ACTIONS: list[tuple[str, list[str | tuple[str, str]], str, dict[str, Any], str]] = [
    (
        "players/ann",
        ["Reset password…", "Create password"],
        "user.reset-password",
        {"user": "ann", "account_name": "", "keep_identities": False},
        "x7Kq",
    ),
    (
        "ledger",
        ["Give to…", ("Login name", "ben"), "Give"],
        "ledger.assign",
        {"entry": f"{9:016x}", "user": "ben"},
        "ben has received it",
    ),
    ("players/ann", ["Kick…", "Kick ann"], "session.kick", {"user": "ann"}, "ann was logged out"),
    (
        "players/ann",
        ["Grant role…", ("Role", "guide"), "Grant"],
        "user.role",
        {"user": "ann", "add": ["guide"], "remove": []},
        "Role granted to ann",
    ),
    (
        "players/ann",
        ["Revoke the role builder from ann"],
        "user.role",
        {"user": "ann", "add": [], "remove": ["builder"]},
        "ann no longer has the role builder",
    ),
    (
        "players/ann",
        ["Ban ann…", ("Duration", "permanent"), ("Reason", "spam"), "Ban ann"],
        "user.ban",
        {"user": "ann", "for_s": None, "because": "spam", "based_on": None},
        "ann is banned permanently",
    ),
    ("players/ann", ["Unmute"], "user.unmute", {"user": "ann", "based_on": MUTE}, "ann is no longer muted"),
    (
        "reports",
        ["Mute ben…", ("Duration", "1800"), "Mute ben"],
        "user.mute",
        {"user": "ben", "for_s": 1800, "because": "sold gold", "based_on": MUTE},
        "ben is muted until",
    ),
    (
        "reports",
        ["Dismiss the reports about ben…", "Dismiss"],
        "user.dismiss",
        {"user": "ben", "based_on": 2},
        "Dismissed the reports about ben",
    ),
    (
        "rooms/lobby",
        ["Close room…", "Close lobby"],
        "room.close",
        {"room": "lobby", "based_on": 4},
        "Closed lobby",
    ),
    (
        f"objects/{ANN}",
        ["Edit gold", ("gold", "9223372036854775807"), "Save gold"],
        "object.put",
        {"oid": ANN, "kind": "player", "fields": {"gold": 2**63 - 1}, "based_on": {"gold": 7}},
        "Updated gold of player ann",
    ),
    (
        f"objects/{ANN}",
        ["Call method…", ("Method", "gems.reward"), ("Arguments", '{"gold": 5}'), "Call"],
        "object.call",
        {"object": ANN, "method": "gems.reward", "fields": {"gold": 5}},
        'The method returned {"gold":5}',
    ),
    (
        "objects",
        ["Create object…", ("Kind", "thing"), "Create"],
        "object.put",
        {"oid": "new", "kind": "thing", "fields": {}},
        "created",
    ),
    (
        "undo?user=ben&since=1h",
        ["Undo 2 actions…", "Undo 2 actions"],
        "undo.run",
        {"plan": 7},
        "Partly reversed: 2 actions and 1 change kept",
    ),
    (
        "plugins",
        ["Reload gems…", "Reload gems"],
        "plugin.reload",
        {"name": "gems", "based_on": {"running": [4 * "1.0"], "target": "new"}},
        "gems: 1.0 → 1.1",
    ),
    (
        "plugins",
        ["Roll gems back to 0.9…", "Roll back to 0.9"],
        "plugin.rollback",
        {"name": "gems", "based_on": {"running": [4 * "1.0"], "target": "old"}},
        "gems: 1.0 → 1.1",
    ),
    (
        "plugins",
        ["Detach chat…", "Detach chat"],
        "plugin.detach",
        {"name": "chat", "based_on": {"running": [4 * "2.3"], "target": ""}},
        "Detached chat",
    ),
    (
        "plugins",
        ["Attach plugin…", ("Directory", "/f"), "Attach"],
        "plugin.attach",
        {"path": "/f"},
        "fishing: 1.0 → 1.1",
    ),
    ("failures", ["Retry world.paid for ben"], "call.retry", {"call": f"{5:016x}"}, "The call succeeded"),
    ("failures", ["Remove world.refund for ben", "Remove"], "call.abandon", {"call": f"{9:016x}"}, "removed"),
    (
        "failures",
        ["Abandon world.mail for server", "Abandon"],
        "call.abandon",
        {"call": f"{6:016x}"},
        "was abandoned",
    ),
    (
        "failures",
        ["Abandon all jobs of world.think", "Abandon all"],
        "call.abandon_waiting",
        {"job": "world.think", "user": "ben"},
        "being abandoned",
    ),
    (
        "backups",
        ["Back up…", ("File", "/tmp/w"), "Start backup"],
        "backup",
        {"file": "/tmp/w"},
        "Backup started",
    ),
    ("changes", ["Rebalance groups…", "Rebalance"], "balance", {}, "Rebalancing started"),
    (
        "",
        ["Move group 1", ("New primary", "n3"), "Move group 1"],
        "failover",
        {"group": 1, "to": "n3"},
        "moved from n1 to n3",
    ),
    ("drill", ["Start drill…", "Kill a worker"], "drill", {"kill": "worker", "group": 0}, ""),
]


@pytest.mark.parametrize(
    ("address", "steps", "operation", "given", "said"),
    ACTIONS,
    ids=lambda one: one if isinstance(one, str) else "",
)
def test_each_action_sends_its_request(
    tab: Tab,
    console: CannedConsole,
    address: str,
    steps: list[Any],
    operation: str,
    given: dict[str, Any],
    said: str,
) -> None:
    go(tab, f"#/{address}")
    for step in steps:
        if isinstance(step, tuple):
            tab.fill(*step)
        else:
            assert operation not in [name for name, _ in console.calls]
            tab.press(step)
    tab.until("!document.querySelector('dialog')", "the end of the question")
    tab.sees(said)
    assert (operation, given) in console.calls


def test_an_undo_is_planned_again_with_the_operators_choices(tab: Tab, console: CannedConsole) -> None:
    console.answers["undo.plan"] = lambda given: {**PLAN, "notes": [f"{len(given)} arguments"]}
    go(tab, "#/undo?user=ben&since=1h")
    tab.sees("2 arguments")
    tab.press("Leave out")
    for arguments, box in ((3, 0), (4, 1), (5, 2), (6, 3), (7, 4)):
        tab.sees(f"{arguments} arguments")
        tab.run(f"document.querySelectorAll('main [type=checkbox]')[{box}].click()")
    tab.sees("8 arguments")
    tab.sees("--counter wood")
    choices = {"include_payments": True, "include_protected": True, "write_off": True, "counters": ["wood"]}
    choices["include_staff"] = True
    request = {"user": "ben", "since": "1h", "excluded": [change(1)["action"]], **choices}
    assert ("undo.plan", request) in console.calls


def test_an_undo_shows_first_what_stays_and_can_keep_only_payments(tab: Tab, console: CannedConsole) -> None:
    warning = "ben can end up richer."
    console.answers["undo.plan"] = lambda given: {
        **PLAN,
        "remaining": [] if "excluded" in given else [warning],
    }
    go(tab, "#/undo?user=ben&since=1h")
    tab.sees(warning)
    assert tab.run("document.querySelector('main h2').id") == "stays"
    tab.press("Undo 2 actions…")
    tab.until(f"document.querySelector('dialog[open]')?.innerText.includes({warning!r})")
    tab.press("Cancel")
    tab.press("Include payments, and leave out each one")
    tab.until("document.querySelector('#stays') && !document.querySelector('main .alerts')")
    request = {"user": "ben", "since": "1h", "excluded": ["b"], "include_payments": True}
    assert ("undo.plan", request) in console.calls


def test_an_undo_does_not_offer_to_include_payments_that_protect_nothing(
    tab: Tab, console: CannedConsole
) -> None:
    stays = [{**kept, "may_be_paid_for": False} for kept in PLAN["stays"]]
    console.answers["undo.plan"] = lambda _: {**PLAN, "stays": stays}
    go(tab, "#/undo?user=ben&since=1h")
    tab.sees("is a payment")
    assert not tab.run("Boolean(t.find('Include payments, and leave out each one'))")


def test_an_alert_does_not_hide_maintenance(tab: Tab, console: CannedConsole) -> None:
    console.status["groups"][0]["is_closed"] = True
    console.status["alerts"] = [alert("The backup has failed.", severity="warning")]
    tab.sees("The backup has failed")
    tab.sees("The game is closed for maintenance.")


@pytest.mark.parametrize("button", ["Retry", "Abandon"])
def test_a_question_about_a_payment_names_it(tab: Tab, console: CannedConsole, button: str) -> None:
    payment = {"call": f"{5:016x}", "kind": "payment", "method": "shop.pay", "arguments": "key='order-7'"}
    payment |= {"user": "ben", "reason": "it was undone"}
    console.answers["call.list"] = lambda _: {"calls": [{**payment, "needs_decision": True}]}
    go(tab, "#/failures")
    tab.press(f"{button} shop.pay for ben")
    tab.until("/for ben[^]*order-7.*undone/.test(document.querySelector('dialog[open]')?.innerText)")
    tab.press("Cancel")


def test_a_stale_undo_is_planned_again(tab: Tab, console: CannedConsole) -> None:
    go(tab, "#/undo?user=ben&since=1h")
    tab.press("Undo 2 actions…")
    console.answers["undo.plan"] = lambda _: {**PLAN, "notes": ["the second plan"]}
    console.refusals["undo.run"] = "stale", "a group was split"
    tab.press("Undo 2 actions")
    tab.sees("a group was split")
    tab.press("Start over")
    tab.until("!document.querySelector('dialog')")
    tab.sees("the second plan")


def test_an_area_is_restored_without_the_entities_that_were_left_out(
    tab: Tab, console: CannedConsole
) -> None:
    chest = {"oid": f"{5:016x}", "kind": "chest", "name": "", "what": "wood 0 → 8", "remark": "DUPLICATES 8"}
    plan = {**PLAN, "area": "wilds main", "objects": [chest], "stays": [], "skipped": []}
    console.answers["undo.plan"] = lambda given: {**plan, "notes": [f"{len(given)} arguments"]}
    console.answers["undo.run"] = lambda _: {
        "undo": change(9)["action"],
        "remaining": ["2 more tiles changed"],
    }
    go(tab, "#/undo?world=wilds&map=main&since=1h")
    tab.sees("Restore an area of main")
    corners = "document.querySelector('main [type=text]')"
    tab.run(f"{corners}.value = '1,2,3,4'; {corners}.dispatchEvent(new Event('change'))")
    tab.sees("DUPLICATES 8")
    tab.press("Leave out")
    tab.sees("5 arguments")
    request = {"area": "1,2,3,4", "since": "1h", "world": "wilds", "map": "main", "spared": [chest["oid"]]}
    assert ("undo.plan", request) in console.calls
    tab.press("Undo 2 actions…")
    tab.press("Undo 2 actions")
    tab.sees("Partly reversed: some effects kept")
    tab.sees("2 more tiles changed")


def test_a_long_undo_plan_shows_its_rows_in_steps(tab: Tab, console: CannedConsole) -> None:
    console.answers["undo.plan"] = lambda _: {**PLAN, "undone": [*map(change, range(5_000))]}
    go(tab, "#/undo?user=ben&since=1h")
    rows = "document.querySelectorAll('[aria-labelledby=undone] tbody tr').length"
    tab.until(f"{rows} === 100")
    tab.press("Show more")
    tab.until(f"{rows} === 500")


def test_a_sensitive_field_cannot_be_edited(tab: Tab, console: CannedConsole) -> None:
    console.answers["object.get"] = lambda _: {**thing(7), "sensitive": ["title"]}
    go(tab, f"#/objects/{ANN}")
    tab.until("t.find('Edit gold')")
    assert tab.run("!t.find('Edit title')")


def test_the_objects_page_links_to_the_games_state(tab: Tab, console: CannedConsole) -> None:
    go(tab, "#/objects")
    tab.sees("Game state")
    tab.press("live:live")
    tab.sees("Call method…")
    assert ("object.get", {"oid": "live:live"}) in console.calls


def test_deleting_names_the_object(tab: Tab, console: CannedConsole) -> None:
    go(tab, f"#/objects/{ANN}")
    tab.press("Delete…")
    tab.sees("Delete player ann?")
    tab.key("Escape")
    tab.until("!document.querySelector('dialog')", "the end of the question")
    assert tab.run("document.activeElement.textContent") == "Delete…"
    assert "object.delete" not in [name for name, _ in console.calls]


def test_a_refused_action_shows_the_remedy(tab: Tab, console: CannedConsole) -> None:
    console.refusals["plugin.reload"] = (
        "refused",
        "gems 1.1 cannot read the stored objects; see `cs-cluster plugin reload --dry-run gems`",
    )
    go(tab, "#/plugins")
    tab.press("Reload gems…")
    tab.sees("gems: 1.0 → 1.1 in 4 groups.")  # what it would do
    tab.press("Reload gems")
    tab.until(
        "document.querySelector('dialog [role=alert]')?.innerText.includes('cannot read the stored objects')"
    )
    tab.press("Cancel")


@pytest.mark.parametrize(("box", "consent"), [(0, "yes"), (1, "allow_harm")])
def test_deletion_and_harm_each_have_a_checkbox(
    tab: Tab, console: CannedConsole, box: int, consent: str
) -> None:
    console.refusals["plugin.reload"] = ("refused", "It deletes 3 instances.")
    console.missing_consents = ["yes", "allow_harm"]
    go(tab, "#/plugins")
    tab.press("Reload gems…")
    tab.sees("gems: 1.0 → 1.1 in 4 groups.")
    tab.press("Reload gems")
    tab.sees("Delete this data")
    del console.refusals["plugin.reload"]
    tab.run(f"document.querySelectorAll('dialog [type=checkbox]')[{box}].click()")
    tab.press("Reload gems")
    tab.sees("Took")
    refused, repeated = (sent for name, sent in console.calls if name == "plugin.reload")
    assert consent not in refused and repeated == refused | {consent: True}


def test_the_overview_shows_problems_and_moving_groups(tab: Tab, console: CannedConsole) -> None:
    tab.sees("3 nodes are serving 10,020 connections through 3 gateways.")
    tab.sees("8,000 players are online.")
    console.status = status(["n2", "n2", "n3", "n2"])
    console.status["alerts"] = [
        alert("Node n1 is down. Start it again."),
        alert("A disk is full.", about="node:n2"),
    ]
    tab.until("document.querySelector('main h1').innerText === 'Node n1 is down'")
    tab.sees("Start it again.")
    tab.sees("Group 0 moved from n1 to n2")
    column = "[...row.cells].findIndex(cell => cell.querySelector('.primary'))"
    assert tab.run(f"[...document.querySelectorAll('tr.group')].map(row => {column})") == [2, 2, 3, 2]
    console.status = status([f"n{1 + at % 3}" for at in range(1024)])
    tab.sees("1,024 groups")
    tab.sees("Cluster is healthy")
    assert tab.run("document.querySelectorAll('main *').length") < 200


def test_the_map_of_five_nodes_fits_a_phone(tab: Tab, console: CannedConsole) -> None:
    with patch.object(answers, "NODES", ("n1", "n2", "n3", "n4", "n5")):
        console.status = status()
    console.status["nodes"][-1]["state"] = "unreachable"
    tab.look(width=360, height=1200)
    tab.sees("n5")
    overflows = "filter(cell => cell.scrollWidth > cell.clientWidth).map(cell => cell.innerText)"
    assert (
        tab.run(f"[...document.querySelectorAll('html, .map-place, .map th, .gateways td')].{overflows}")
        == []
    )


def test_a_players_page_shows_what_support_needs(tab: Tab) -> None:
    go(tab, "#/players/ann")
    for text in (
        "mallory",
        "group 1 on node n2",
        "gateway 10.0.0.3:9000 on node n3",
        "also go by",
        "sold gold",
        "https://id.example",
        "1000000123",
        "shop.pay",
    ):
        tab.sees(text)
    tab.press("Avatar in land")
    tab.until(f"location.hash === '#/objects/{9:016x}'")


def test_the_failures_page_says_whose_incidents_are_missing(tab: Tab, console: CannedConsole) -> None:
    console.answers["incident.list"] = lambda _: {"incidents": [], "missing": ["n3 is dead"]}
    go(tab, "#/failures")
    tab.sees("This list is incomplete: n3 is dead")


def test_searching_a_million_objects(tab: Tab, console: CannedConsole) -> None:
    """An empty response triggers the next request, and the page stays short."""
    go(tab, "#/objects")
    tab.sees("50 objects, more on the next page")
    tab.press("Next")
    tab.until(f"document.querySelector('tbody th').innerText === '{50:016x}'")
    tab.fill("Search objects", "thing 99999")
    tab.sees("11 objects")
    assert tab.run("document.querySelectorAll('tbody tr').length") == 11
    assert tab.run("location.hash") == "#/objects?search=thing+99999"
    searches = [
        arguments["after"] for name, arguments in console.calls if arguments.get("search") == "thing 99999"
    ]
    assert len(searches) == 10


def test_user_content_is_not_interpreted_as_html(tab: Tab, console: CannedConsole) -> None:
    evil = "<img src=x onerror=alert(1)>\u202egnp"
    console.answers["object.get"] = lambda _: {**thing(7), "name": evil, "fields": {evil: evil}}
    console.answers["object.history"] = lambda _: {
        "changes": [{**change(1), "what": evil, "by": evil}],
        "more": False,
    }
    go(tab, f"#/objects/{ANN}")
    tab.until("document.querySelector('main h1')?.textContent === '<img src=x onerror=alert(1)>\\\\u202egnp'")
    tab.until("document.querySelector('.rows summary')")
    assert tab.run("document.querySelectorAll('main img').length") == 0
    assert "\u202e" not in tab.run("document.body.innerText")


def test_a_viewer_sees_only_what_it_may_do(tab: Tab, console: CannedConsole) -> None:
    console.role = "viewer"
    tab.open(console.url)
    tab.sees("viewer")
    assert "Drill" not in tab.run("document.querySelector('nav').innerText")
    go(tab, "#/drill")
    tab.sees("The role viewer may not use this page")
    for address in ("players/ann", f"objects/{ANN}", "rooms/lobby", "plugins", "failures", "changes", ""):
        go(tab, f"#/{address}")
        tab.until("document.querySelector('main h1') && !document.querySelector('main .loading')", address)
        buttons = tab.run("[...document.querySelectorAll('main button, main .button')].map(t.name)")
        assert set(buttons) <= {"Show earlier changes", "Previous", "Next"}


def test_the_page_is_usable_with_a_keyboard(tab: Tab, console: CannedConsole) -> None:
    tab.open(console.url)  # nothing has the focus then
    tab.sees("Cluster is healthy")
    tab.key("Tab")
    assert tab.run("document.activeElement.textContent") == "Skip to content"
    go(tab, "#/players")
    tab.until("document.activeElement.matches('main h1')", "the focus on the title of the new page")
    tab.key("/", "/")
    assert tab.run("document.activeElement.type") == "search"
    tab.send("Input.insertText", text="player-9042")
    tab.key("Enter", "\r")
    tab.sees("1 player")


def test_a_drill_is_charted(tab: Tab, console: CannedConsole) -> None:
    console.jobs = [drilled(2)]
    go(tab, "#/drill")
    tab.sees("Starting the load")
    console.jobs = [drilled(4)]
    tab.until("document.querySelector('.pause')", "the pause")
    assert tab.run("t.find('Start drill…') ?? null") is None
    console.jobs = [drilled(9)]
    tab.sees("The longest pause was 120 ms.")
    tab.sees("None were lost or duplicated.")


def test_the_page_reports_that_the_console_has_stopped(tab: Tab, console: CannedConsole) -> None:
    tab.sees("Cluster is healthy")
    console.refusals["live"] = "refused", "no gossip process of this machine answers; see `cs-cluster status`"
    tab.sees("The cluster is not responding")
    console.refusals["live"] = "login", "the login has expired"
    tab.sees("You are not logged in")


def test_backups_are_listed_with_their_commands(tab: Tab, console: CannedConsole) -> None:
    ages = {"local_age_s": 4.2, "offsite_age_s": 7_300, "has_remote": True, "is_offsite_continuous": False}
    console.status["backups"] = ages
    go(tab, "#/backups")
    for text in ("Local: 4 seconds old", "Off-site: 2 hours old", "copy_mode", "490 earlier ones"):
        tab.sees(text)
    tab.sees("cs-cluster restore --from '/srv/anna'\\''s game.backup'")
    tab.sees("cs-cluster restore --at 2026-12-22T02:00:01Z")
    tab.run("navigator.clipboard.writeText = async (text) => { window.copied = text; }")
    tab.press("Copy cs-cluster restore --before 00001f3")
    tab.sees("The command was copied.")
    assert tab.run("window.copied") == "cs-cluster restore --before 00001f3"


def test_the_load_of_groups_and_gateways_is_shown(tab: Tab, console: CannedConsole) -> None:
    console.status["groups"][1]["busy_percent"] = 72
    console.status["gateways"][0]["busy_percent"] = 95
    tab.sees("72% busy")
    tab.sees("95% busy")
    go(tab, "#/capacity")
    tab.sees("Each group and gateway can use one CPU core")
    meters = "[...document.querySelectorAll('[aria-label=Busy]')].map((meter) => meter.className)"
    assert tab.run(meters) == ["meter bad", "meter warn"]


def test_the_overview_shows_the_limit_and_the_line(tab: Tab, console: CannedConsole) -> None:
    console.status["occupancy"] = {"limit": 500, "players": 500, "waiting": 1_037}
    tab.sees("500 of 500 slots taken, 1,037 in line.")
