"""The game in docs/players.md runs, and reloading its page keeps the same player."""

from __future__ import annotations

import http.client
import json
import re
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from connserver.client import SyncClient
from connserver.client.keeping import Kept
from tests.integration.folder_site import FolderSite
from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import ROOT, Cluster, new_cluster

pytestmark = pytest.mark.integration

PAGE = (ROOT / "docs" / "players.md").read_text(encoding="utf-8")
CHAT_PAGE = (ROOT / "docs" / "chat.md").read_text(encoding="utf-8")
MORE = """

from connserver import Context, Object
from connserver.parts import Chat

Chat(plugin, "chat")


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("gems.earn")
def earn(ctx: Context, me: Player) -> int:
    me.gold += 1
    return me.gold
"""
SCRIPT = """\
<script type="module">
import { Client, Refused } from "./connserver.min.js";
const confirm = () => true;  // the player agrees to leave the guest behind
const gateways = GATEWAYS;
OPEN
const tell = async found => fetch("/", { method: "POST", body: JSON.stringify(found) });
const gold = async () => (await me.call("gems.earn")).result;
const [step, ...following] = location.hash.slice(1).split("-");
if (step === "register") { REGISTER }
if (step === "enter") { ENTER }
await tell({ user: me.user, gold: await gold() });
if (step === "ban") {
  try { for await (const _ of me.events()); } catch { }  // the session has ended
  const show = banned => tell({ banned });
  BANNED
}
if (following.length) {
  location.hash = following.join("-");
  location.reload();
}
</script>
"""


def blocks(language: str, page: str = PAGE) -> list[str]:
    return re.findall(rf"^```{language}$\n(.*?)^```$", page, flags=re.MULTILINE | re.DOTALL)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("plugins") / "gems"
    folder.mkdir()
    manifest = 'name = "gems"\nversion = "0.1.0"\nlanguage = "python"\nentry = "main.py"\n'
    (folder / "plugin.toml").write_text(manifest)
    (folder / "main.py").write_text(blocks("python")[0] + MORE)
    with new_cluster(groups=1, plugins=[folder], more=blocks("toml")[0]) as started:
        started.up()
        yield started
        assert started.down() == 0


@pytest.fixture
def site(cluster: Cluster, tmp_path: Path) -> Iterator[FolderSite]:
    folder = tmp_path / "web"
    folder.mkdir()
    shutil.copy(ROOT / "connserver" / "client" / "connserver.min.js", folder)
    opening, register, enter, *_ = blocks("js")
    (banned,) = (block for block in blocks("js", CHAT_PAGE) if '"banned"' in block)
    script = SCRIPT.replace("OPEN", opening).replace("REGISTER", register).replace("ENTER", enter)
    script = script.replace("BANNED", banned)
    gateways = json.dumps([f"127.0.0.1:{port}" for port in cluster.ports])
    (folder / "index.html").write_text(script.replace("GATEWAYS", gateways))
    server = FolderSite(folder)
    yield server
    server.close()


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_a_guest_returns_and_continues_on_another_device(
    cluster: Cluster, site: FolderSite, tmp_path: Path
) -> None:
    def visit(browser: str, *steps: str) -> list[Any]:
        """Load the page once for each step, in one browser."""
        with Browser(tmp_path / browser, site.url(f"index.html#{'-'.join(steps)}")):
            return [site.told.get(timeout=PAGE_S) for _ in steps]

    first, registered = visit("laptop", "", "register")
    assert first["gold"] == 1 and first["user"].startswith("player-")
    assert registered == {"user": first["user"], "gold": 2}
    guest, entered, again = visit("phone", "", "enter", "")
    assert guest["gold"] == 1 and guest["user"] != first["user"]
    assert entered == {"user": first["user"], "gold": 3}
    assert again == {"user": first["user"], "gold": 4}


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_a_page_shows_the_reason_and_duration_of_a_ban(
    cluster: Cluster, site: FolderSite, tmp_path: Path
) -> None:
    with Browser(tmp_path / "banned", site.url("index.html#ban")):
        user = site.told.get(timeout=PAGE_S)["user"]
        with SyncClient(*[f"127.0.0.1:{port}" for port in cluster.ports], keep=tmp_path / "ann") as ann:
            ann.call("chat.report", name=user, because="spam")
            (reported,) = cluster.ask("user", "reports")["reports"]
            assert (reported["name"], reported["count"]) == (user, 1)
        done = cluster.ask("user", "ban", user, "--for", "2h", "--because", "<b>spam</b>")
        assert done["penalty"] == "ban" and done["until"] > datetime.now(UTC).isoformat()
        ban = site.told.get(timeout=PAGE_S)["banned"]
        assert ban.startswith("<b>spam</b> (until ")
    assert cluster.ask("user", "reports")["reports"] == []
    assert cluster.ask("user", "unban", user)["had"]


def test_a_program_logs_in_again_and_an_operator_assists(cluster: Cluster, tmp_path: Path) -> None:
    gateways = [f"127.0.0.1:{port}" for port in cluster.ports]

    def play(file: str, **options: Any) -> Any:
        with SyncClient(*gateways, keep=tmp_path / file, **options) as me:
            return me.call("gems.earn")["result"]

    assert [play("one"), play("one"), play("two")] == [1, 2, 1]
    with SyncClient(*gateways, keep=tmp_path / "one") as me:
        me.call("account.register", name="dora1", password="correct horse")
    (listed,) = cluster.ask("user", "list", "--search", "Ra1")["users"]  # no random login name has a 1
    done = cluster.cli("user", "reset-password", "Dora1")
    assert f"dora1 ({listed['user']}): all devices are signed out" in done.stderr
    password = done.stdout.strip()
    with SyncClient(*gateways, keep=tmp_path / "two", patience_s=10) as me:
        user = me.sign_in("account.enter", name="dora1", password=password, switch=True)["user"]
    assert play("two") == 3 and Kept(tmp_path / "two").login()["user"] == user


def test_a_program_gets_a_key_with_a_role_for_http(cluster: Cluster) -> None:
    done = cluster.cli("user", "key", "--role", "moderator")
    player = done.stderr.partition(" ")[0]
    connection = http.client.HTTPConnection("127.0.0.1", cluster.ports[0], timeout=60)
    connection.request("POST", "/call/chat.reports", "{}", {"Authorization": f"Bearer {done.stdout.strip()}"})
    answer = connection.getresponse()
    assert (answer.status, json.loads(answer.read())["reports"]) == (200, [])
    connection.close()
    assert cluster.ask("user", "role", player) == {"user": player, "roles": ["moderator"], "known": True}
    refused = cluster.cli("user", "token", "ann")
    assert refused.returncode == 1 and "user key` creates an API key" in refused.stderr
