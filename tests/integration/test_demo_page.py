"""The repository's cluster.toml and its pages, in Chromium."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from connserver.admin.drill.targets import health_problem
from connserver.admin.status import status_with_gateways
from tests.console.page.tab import SIZES, Tab
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for
from tests.support.demo import PILOT, open_game, shown_command, start_demo

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium"),
]

MARKUP = "<img src=x onerror=alert(1)> &amp; <b>é</b>"
WATCH_NODES = """window.down = new Set();
new MutationObserver(() => nodes.querySelectorAll(".down b").forEach(name => down.add(name.textContent)))
  .observe(nodes, { subtree: true, attributes: true })"""
OWN_SCORE = "Number(document.querySelector('#scores .me b').textContent)"
MEASURE = """import("./pauses.js").then(({ PauseMeter }) => {
  const meter = new PauseMeter();
  return [[0, "n1", 4], [50, "n1", 5], [450, "n1", 3], [500, "n2", 3], [550, "n2", 3]]
    .map(([at, primary, ann]) => meter.add({ at, primary, scores: { ann } }))
    .filter(Boolean).map(({ pauseMs, lost }) => [pauseMs, lost]);
})"""


@pytest.fixture(scope="module")
def demo() -> Iterator[tuple[Cluster, str]]:
    with new_cluster(database=False) as cluster:
        # On a busy machine, only the drill may move the primary.
        yield cluster, start_demo(cluster, suspicion_ms=1500)


def wait_until_healthy(cluster: Cluster) -> None:
    def is_healthy() -> bool:
        with cluster.admin() as admin:
            return not health_problem(status_with_gateways(admin))

    wait_for("a healthy cluster", is_healthy, 60)


def move_primary_to_n1(cluster: Cluster) -> None:
    """Make the next drill kill the node that serves the page, and its first connection."""
    wait_until_healthy(cluster)
    if cluster.primary(0) != "n1":
        cluster.ask("failover", "0", "--to", "n1")


def drill(cluster: Cluster, tab: Tab) -> None:
    wait_until_healthy(cluster)
    cluster.ask(*shown_command(tab), "--seconds", "3", "--load", "10")


@pytest.mark.ci
def test_the_game_is_played_by_mouse_keys_and_touch(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    with closing(Tab(tmp_path)) as tab:
        tab.look(width=360, height=740)
        open_game(tab, demo[1])
        assert tab.run("document.documentElement.scrollWidth <= innerWidth")
        assert tab.run("drill.getBoundingClientRect().bottom < innerHeight / 2"), (
            "the instruction comes first"
        )
        box = tab.run("field.getBoundingClientRect().toJSON()")
        centre = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
        pawn = "room.shared.pawns[room.key]"
        is_at_centre = f"Math.hypot({pawn}.x - 50, {pawn}.y - 50) < 1"
        tab.send("Input.dispatchMouseEvent", type="mouseMoved", **centre)
        tab.until(is_at_centre)
        tab.send("Input.dispatchKeyEvent", type="keyDown", key="ArrowLeft")
        tab.until(f"{pawn}.x < 40")
        tab.send("Input.dispatchKeyEvent", type="keyUp", key="ArrowLeft")
        tab.send("Input.dispatchTouchEvent", type="touchStart", touchPoints=[centre])
        tab.until(is_at_centre)
        assert tab.problems == []


@pytest.mark.ci
def test_the_game_shows_each_drill(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    cluster, address = demo
    move_primary_to_n1(cluster)
    with closing(Tab(tmp_path)) as tab:
        open_game(tab, address)
        assert tab.run(MEASURE) == [[400, 2]], "a loss would be reported, and late ticks hide no pause"
        tab.run(f"{WATCH_NODES}; {PILOT}")
        tab.sees("No failover yet")
        tab.until(OWN_SCORE)
        for _ in range(2):
            victim, score = cluster.primary(0), tab.run(OWN_SCORE)
            drill(cluster, tab)
            successor = cluster.primary(0)
            tab.sees(f"{victim} → {successor}")
            tab.sees(f"{successor} took over. Every score is intact.")
            tab.until(f"nodes.querySelector('.primary b').textContent === '{successor}'")
            before, after = map(int, tab.run("score.textContent").split("→"))
            assert score <= before <= after and tab.run("parseInt(pause.textContent)") > 0
            tab.until(f"{OWN_SCORE} > {after} && !nodes.querySelector('.down')")
            assert tab.run(f"down.delete('{victim}')")
        open_game(tab, address)
        assert tab.run(OWN_SCORE) > after
        assert tab.problems == []


def enter(tab: Tab, address: str) -> str:
    """Open the page, and return its user's name."""
    tab.open(f"{address}chat.html")
    tab.until("t.find('Send')")
    return str(tab.run("document.querySelector('#users .own td').textContent"))


def users(tab: Tab) -> dict[str, tuple[int, int]]:
    """The gateway's port and the partition that the page shows for each user."""
    rows = tab.run("[...users.rows].map(row => [...row.cells].map(cell => cell.textContent))")
    return {user: (int(gateway.split(":")[1]), int(partition)) for user, gateway, partition in rows}


def messages(tab: Tab, user: str) -> list[str]:
    lines = tab.run("[...log.querySelectorAll('b')].map(b => [b.textContent, b.nextSibling?.data])")
    return [text for sender, text in lines if sender == user]


def say(tab: Tab, text: str) -> None:
    tab.fill("Message", text)
    tab.press("Send")


@pytest.mark.ci
def test_two_windows_keep_chatting_while_a_node_is_killed(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    cluster, address = demo
    move_primary_to_n1(cluster)
    with (
        closing(Tab(tmp_path / "first")) as first,
        closing(Tab(tmp_path / "second")) as second,
    ):
        ada, bob = enter(first, address), enter(second, address.replace("127.0.0.1", "localhost"))
        partitions = {user: cluster.ask("route", f"user:{user}")["partition"] for user in (ada, bob)}

        def wait_for_gateways(gateways: dict[str, int]) -> None:
            table = {user: (cluster.ports[index], partitions[user]) for user, index in gateways.items()}
            wait_for(f"the table {table}", lambda: users(first) == users(second) == table)

        wait_for_gateways({ada: 0, bob: 1})
        say(second, MARKUP)
        first.run("t.press(t.field('Count'))")
        wait_for("the count", lambda: messages(second, ada))

        drill(cluster, first)
        wait_for_gateways({ada: 1, bob: 1})
        counted = len(messages(second, ada))
        wait_for("the count to continue", lambda: len(messages(second, ada)) > counted)
        first.run("t.press(t.field('Count'))")
        say(first, "still here")
        for tab in (first, second):
            tab.sees("still here")
            *numbers, _ = messages(tab, ada)
            assert numbers == [str(number + 1) for number in range(len(numbers))]
            assert messages(tab, bob) == [MARKUP]
            assert tab.problems == []

        second.open("about:blank")
        wait_for("the closed window to leave the table", lambda: list(users(first)) == [ada])


def test_the_chat_keeps_a_message_that_is_refused(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    with closing(Tab(tmp_path)) as tab:
        enter(tab, demo[1])
        tab.run("text.value = 'x'.repeat(2001); document.forms[0].requestSubmit()")
        tab.sees("Not sent: a message must have 1 to 2000 characters.")
        assert tab.run("text.value") == "x" * 2001


def test_the_pages_fit_every_screen(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    with closing(Tab(tmp_path)) as tab:
        tab.send("Emulation.setTouchEmulationEnabled", enabled=True)
        open_game(tab, demo[1])
        tab.run("sessionStorage.player = 'A second visitor'")
        open_game(tab, demo[1])
        for width, height in SIZES:
            tab.look(width=width, height=height)
            assert tab.layout_faults() == []
            field = tab.run("field.getBoundingClientRect().toJSON()")
            assert field["bottom"] <= height, (width, height)
            assert tab.run("new Set([...scores.children].map(row => row.offsetTop)).size") == 1
            hint = tab.run("document.querySelector('main p').getBoundingClientRect().toJSON()")
            assert hint["top"] >= field["bottom"] or hint["left"] >= field["right"]
        enter(tab, demo[1])
        say(tab, "W" * 200 + " and some ordinary words")
        tab.sees("ordinary words")
        for width, height in SIZES:
            tab.look(width=width, height=height)
            assert tab.layout_faults() == []


def test_the_room_page_explains_a_refusal(demo: tuple[Cluster, str], tmp_path: Path) -> None:
    cluster, _ = demo
    site = FolderSite(ROOT / "connserver/client")
    page = site.url(f"room.html?gateway=127.0.0.1:{cluster.ports[0]}")
    with closing(site), closing(Tab(tmp_path)) as tab:
        tab.open(f"{page}&room=chat:secret")
        tab.sees("Disconnected: not allowed.")
        tab.open(f"{page}&room=parlour")
        tab.sees("web in parlour")
        submit = "document.forms[0].text.value = 'W'.repeat(200); document.forms[0].requestSubmit()"
        tab.run(submit)
        tab.sees("web: WWW")
        for width, height in SIZES:
            tab.look(width=width, height=height)
            assert tab.layout_faults() == []
        cluster.ask("room", "close", "parlour")
        tab.sees("You are no longer in the room.")
        tab.run(submit)
        tab.sees("not sent")
        assert tab.run("document.forms[0].text.value") == "W" * 200
