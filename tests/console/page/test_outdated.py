"""The console of a running `trade` game, while players and other operators change what its dialogs show."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from connserver.client.keeping import new_key
from connserver.devtools import scaffold
from tests.console.page.canned import go
from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.cluster import PATIENT, Cluster, new_cluster
from tests.support.voices import Voice

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
]


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("games") / "port"
    scaffold.scaffold(scaffold.Game(name="port", gateway_port=9000), folder, "trade")
    return folder / "plugin"


@pytest.fixture(scope="module")
def cluster(plugin: Path) -> Iterator[Cluster]:
    with new_cluster(
        nodes=1, groups=2, plugins=[plugin], more=f"{PATIENT}[storage]\nhistory_days = 1\n"
    ) as made:
        yield made.up()


@pytest.fixture(scope="module")
def tab(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tab]:
    with closing(Tab(tmp_path_factory.mktemp("profile"))) as opened:
        opened.look(width=1280, height=900)
        opened.open(cluster.ask("console", "--as", "anna")["address"])
        opened.sees("Cluster is healthy")
        yield opened
        assert not opened.problems


@pytest.fixture
def voice(cluster: Cluster) -> Iterator[Voice]:
    with Voice(cluster.gateways[0]) as connected:
        yield connected


def log_in_guest(voice: Voice, display_name: str) -> str:
    user = voice.good("login", token=new_key())["user"]
    voice.good("profile.set", name=display_name, id=1)
    return user


@pytest.mark.ci
def test_an_edit_does_not_erase_a_purchase(tab: Tab, cluster: Cluster, voice: Voice) -> None:
    ann = log_in_guest(voice, "Ann")
    cluster.ask("object", "put", f"user:{ann}", '{"gold": 5000}')
    tab.press("1 player is online.")
    tab.press("Ann")
    tab.sees(f"gateway 127.0.0.1:{cluster.ports[0]} on node n1")
    tab.press("Edit ships")
    tab.fill("ships", '["skiff", "barge"]')
    voice.good("shop.buy", ship="galleon", id=2)
    tab.until("t.find('Save ships')")
    tab.key("Enter", "\r")
    tab.sees('the field ships is now ["skiff", "galleon"]')
    tab.press("Start over")
    tab.until("t.field('ships').value.includes('galleon') && t.find('Save ships')")
    tab.fill("ships", '["galleon"]')
    tab.press("Save ships")
    tab.sees("operator anna")
    assert cluster.ask("object", "show", f"user:{ann}")["fields"]["ships"] == ["galleon"]
    assert not re.search("cs.timer|noon-|week-", tab.run("document.body.innerText"))


def test_a_ban_does_not_replace_one_that_its_dialog_has_not_shown(
    tab: Tab, cluster: Cluster, voice: Voice
) -> None:
    ben = log_in_guest(voice, "Ben")
    go(tab, f"#/players/{ben}")
    tab.press("Ban Ben…")
    tab.until("t.find('Ban Ben')")
    cluster.ask("user", "ban", ben, "--because", "cheating")
    tab.press("Ban Ben")
    tab.sees("has a ban without an end")
    tab.press("Start over")
    tab.sees("Ben is already banned permanently")
    tab.fill("Duration", "7200")
    tab.press("Ban Ben")
    tab.sees("Ben is banned until")
    tab.until("document.querySelector('[aria-labelledby=penalties] time')", "the page to show the new ban")
    tab.press("Unban")
    tab.sees("Not banned or muted.")


def test_a_rollback_installs_the_version_that_it_names(tab: Tab, cluster: Cluster, plugin: Path) -> None:
    def reload(old: str, new: str) -> None:
        for file in (plugin / "plugin.toml", plugin / "game.py"):
            file.write_text(file.read_text().replace(old, new))
        cluster.ask("plugin", "reload", "port")

    reload("0.1.0", "0.2.0")
    go(tab, "#/plugins")
    tab.press("Roll port back to 0.1.0…")
    reload("0.2.0", "0.3.0")
    tab.press("Roll back to 0.1.0")
    tab.sees("plugin port runs 0.3.0")
    tab.press("Start over")
    tab.press("Roll back to 0.2.0")
    tab.sees("port: 0.3.0 → 0.2.0")


def test_backups_are_listed_whoever_made_them(tab: Tab, cluster: Cluster) -> None:
    go(tab, "#/backups")
    tab.press("Back up…")
    tab.fill("File", str(cluster.folder / "first.backup"))
    tab.press("Start backup")
    tab.sees(f"Written to {cluster.folder / 'first.backup'}")
    cluster.ask("backup", str(cluster.folder / "second.backup"))
    for name in ("first", "second"):
        tab.sees(f"restore --from {cluster.folder / name}.backup")
