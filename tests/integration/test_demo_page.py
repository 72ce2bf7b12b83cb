"""The repository's cluster.toml and its page, in Chromium."""

from __future__ import annotations

import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for
from tests.support.shared import give_database

pytestmark = [
    pytest.mark.ci,
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium"),
]

MARKUP = "<img src=x onerror=alert(1)> &amp; <b>é</b>"


def start_demo(cluster: Cluster) -> str:
    """Start the demo on free ports, and return the address that `up` prints."""
    text = (ROOT / "cluster.toml").read_text()
    text = re.sub(r":900([012])\b", lambda match: f":{cluster.ports[int(match[1])]}", text)
    # On a busy machine, only the drill may move the primary.
    cluster.file.write_text(re.sub(r"suspicion_ms = \d+", "suspicion_ms = 1500", text))
    (cluster.folder / "plugins").symlink_to(ROOT / "plugins")
    give_database(cluster.folder / "state" / "demo" / "storage")
    started = cluster.cli("up", "--detach")
    assert started.returncode == 0, started.stderr
    (address,) = re.findall(r"http://\S+", started.stdout)
    return str(address)


def enter(tab: Tab, address: str) -> str:
    """Open the page, and return its user's name."""
    tab.open(address)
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


def test_two_windows_keep_chatting_while_a_node_is_killed(tmp_path: Path) -> None:
    with (
        new_cluster(database=False) as cluster,
        closing(Tab(tmp_path / "first")) as first,
        closing(Tab(tmp_path / "second")) as second,
    ):
        address = start_demo(cluster)
        if cluster.primary(0) != "n1":  # so that the drill kills the first window's gateway
            cluster.ask("failover", "0", "--to", "n1")
        ada, bob = enter(first, address), enter(second, address.replace("127.0.0.1", "localhost"))
        partitions = {user: cluster.ask("route", f"user:{user}")["partition"] for user in (ada, bob)}

        def wait_for_gateways(gateways: dict[str, int]) -> None:
            table = {user: (cluster.ports[index], partitions[user]) for user, index in gateways.items()}
            wait_for(f"the table {table}", lambda: users(first) == users(second) == table)

        wait_for_gateways({ada: 0, bob: 1})
        say(second, MARKUP)
        first.run("t.press(t.field('Count'))")
        wait_for("the count", lambda: messages(second, ada))

        program, *arguments = shlex.split(first.run("kill.textContent"))
        drill = cluster.cli(*arguments, "--seconds", "3", "--load", "10")
        assert (program, drill.returncode) == ("./cs", 0), drill.stderr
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
