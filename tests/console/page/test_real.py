"""The console's page with the server of a running cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import PATIENT, Cluster, new_cluster, wait_for
from tests.support.voices import login

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with new_cluster(groups=2, more=f"{PATIENT}[storage]\nhistory_days = 1\nsql_views = true\n") as started:
        started.up()
        yield started
        assert started.down() == 0


@pytest.fixture
def tab(running: Cluster, tmp_path: Path) -> Iterator[Tab]:
    opened = Tab(tmp_path)
    opened.look(width=1280, height=900)
    opened.open(running.ask("console", "--as", "anna")["address"])
    yield opened
    opened.run("1")  # receives what the browser has reported
    assert not opened.problems
    opened.close()


def test_a_typical_operator_workflow(tab: Tab, running: Cluster) -> None:
    tab.sees("Cluster is healthy")
    with login(running.gateways[0], "Hanna") as voice:
        voice.good("chat.join", room="lobby", id=1)
        for page, expected_text in (
            ("Rooms", "chat:lobby"),
            ("Worlds", "No attached plugin has a world."),
            ("Objects", "user"),
            ("Plugins", "Reload…"),
            ("Failures", "No incidents."),
            ("Capacity", "chat.join"),
            ("Changes", "No changes in progress."),
            ("Backups", "No backups yet."),
            ("Players", "Hanna"),
        ):
            tab.press(page)
            tab.sees(expected_text)
        tab.press("Hanna")
        tab.sees("has no payments.")
        tab.press("Kick…")
        tab.press("Kick Hanna")
        tab.sees("Hanna was logged out.")
    tab.run("URL.createObjectURL = (file) => { file.text().then((text) => window.saved = text); return '' }")
    tab.press("Export")
    tab.until("window.saved && JSON.parse(window.saved).user === 'Hanna'")
    tab.press("Delete…")
    tab.press("Delete Hanna")
    tab.sees("Hanna was erased.")
    tab.press("Changes")
    tab.sees('{"user":"Hanna"}')


def test_a_primary_moves_on_the_map(tab: Tab, running: Cluster) -> None:
    tab.press("Move group 1")
    target = tab.run("t.field('New primary').value")
    tab.run("document.querySelector('dialog form').requestSubmit()")
    tab.sees(f"to {target} in")
    column = (
        f"[...document.querySelectorAll('thead th')].findIndex(one => one.innerText.startsWith('{target}'))"
    )
    tab.until(f"document.querySelectorAll('tr.group')[1].cells[{column} + 1].querySelector('.primary')")
    wait_for("the new primary", lambda: running.status()["groups"][1]["primary"] == target)


def test_a_drill_runs_from_the_page(tab: Tab) -> None:
    tab.press("Drill")
    tab.press("Start drill…")
    tab.press("Kill a worker")
    tab.sees("None were lost or duplicated.")
    tab.until("document.querySelectorAll('figure .drawn path').length === 2")


def test_the_world_can_be_queried_and_exported(tab: Tab, running: Cluster) -> None:
    running.ask("object", "put", "new", "--kind", "player", '{"gold": 4242}')
    query = "select gold, '=<b>' || gold as note from player where gold = 4242"
    wait_for("the views", lambda: "4242  =<b>4242" in running.cli("sql", query).stdout or None, 60)
    csv = '"gold","note"\n4242,"\'=<b>4242"\n'
    assert running.cli("sql", "--csv", "-", given=query).stdout == csv
    tab.press("SQL")
    tab.press("cs_snapshot")
    tab.sees("1 row, as of")
    tab.fill("Query", "select * from public.objects")
    tab.press("Run")
    tab.sees("permission denied for table objects")
    tab.fill("Query", query)
    tab.press("Run")
    tab.sees("=<b>4242")
    tab.run("URL.createObjectURL = (file) => { file.text().then((text) => window.saved = text); return '' }")
    tab.press("Export CSV")
    tab.sees("Exported 1 row.")
    tab.until("window.saved")
    assert tab.run("window.saved") == csv
