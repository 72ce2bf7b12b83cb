"""Every page of the console is readable and usable at each size, with long names and long entries."""

from __future__ import annotations

import pytest

from tests.console.page.answers import ANSWERS, BEGIN, GUEST, INCIDENT, PAYMENT, change, drilled, player, rows
from tests.console.page.canned import CannedConsole, go
from tests.console.page.tab import SIZES, Tab
from tests.support.browser import CHROMIUM

pytestmark = [
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]

NAME = "Bartholomew_Featherstonehaugh_the_Third"
PATH = "/srv/games/" + "averyveryverylongfoldername/" * 6
SENTENCE = f"the plugin in {PATH} cannot read the stored objects, because a field has changed its type; " * 3
PAGES = (
    *("", "players", f"players/{GUEST}", "reports", "ledger", "rooms", "rooms/lobby", "objects"),
    *(f"objects/{7:016x}", "plugins", "failures", f"failures/{INCIDENT}", "logs", "capacity", "changes"),
    *("backups", "drill", f"undo?user={GUEST}&since=1h"),
)


def answer_at_length(console: CannedConsole) -> None:
    changes = [
        {**change(1, GUEST), "what": SENTENCE, "name": GUEST},
        {**change(2, "operator"), "is_operator": True},
    ]
    parked = ANSWERS["call.list"]({})
    parked["calls"][1] |= {"reason": SENTENCE, "user": GUEST, "object": f"{1:016x}"}
    console.jobs = [drilled(9)]
    console.answers |= {
        "user.names": lambda given: {"names": {GUEST: NAME} if GUEST in given["users"] else {}},
        "user.list": lambda _: {
            "users": [{**player(1), "user": GUEST, "display_name": NAME}, player(3)],
            "next": "",
        },
        "user.history": lambda _: {"changes": changes, "more": False},
        "object.history": lambda _: {"changes": changes, "more": False},
        "undo.plan": lambda _: {**ANSWERS["undo.plan"]({}), "undone": changes},
        "call.list": lambda _: parked,
        "ledger.list": lambda _: {"entries": [{**PAYMENT, "user": GUEST, "problem": SENTENCE}], "next": ""},
        "logs": lambda _: {
            "lines": rows("process time event error", ("gw-n1-0", BEGIN, "client.slow", SENTENCE))
        },
        "operator.history": lambda _: {
            "operations": rows(
                "time operator operation arguments error",
                (BEGIN, "operator", "plugin.reload", {"path": PATH}, SENTENCE),
            )
        },
    }


@pytest.mark.parametrize(
    ("width", "height"), [pytest.param(*SIZES[0], marks=pytest.mark.ci), *SIZES[1:], (1000, 700)]
)
def test_no_word_is_broken_and_no_control_is_covered(
    tab: Tab, console: CannedConsole, width: int, height: int
) -> None:
    answer_at_length(console)
    tab.open(console.url)  # it forgets the display names
    tab.look(width=width, height=height)
    faults = {}
    for page in PAGES:
        tab.run("window.previous = document.querySelector('main h1')")
        go(tab, f"#/{page}")
        is_new = "document.querySelector('main h1') !== previous" if page else "true"
        tab.until(f"{is_new} && !document.body.innerText.includes('Loading')", page)
        if GUEST in page:
            tab.sees(NAME)
        faults[page] = tab.layout_faults()
    assert {page: found for page, found in faults.items() if found} == {}


@pytest.mark.parametrize(("width", "height"), SIZES)
def test_a_dialog_fits(tab: Tab, console: CannedConsole, width: int, height: int) -> None:
    answer_at_length(console)
    console.refusals["user.ban"] = "stale", SENTENCE
    tab.open(f"{console.url}#/players/{GUEST}")
    tab.look(width=width, height=height)
    tab.press(f"Ban {NAME}…")
    tab.press(f"Ban {NAME}")
    tab.sees("Start over")
    assert tab.layout_faults() == []


def test_the_menu_closes_on_any_choice(tab: Tab) -> None:
    tab.look(width=390, height=720)
    tab.press("Menu")
    tab.press("Overview")
    tab.until("!t.find('Overview')")
