"""The `keep` option: one device key per file or browser, even if several clients create it at once."""

from __future__ import annotations

import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from importlib.resources import files
from pathlib import Path

import pytest

from connserver import system
from connserver.auth.player_keys import player_of
from connserver.client.keeping import Kept


def test_the_login_file_keeps_its_key_and_records_the_user(tmp_path: Path) -> None:
    path = tmp_path / "new" / "player"
    with ThreadPoolExecutor(8) as pool:
        logins = list(pool.map(lambda number: Kept(path).login(), range(32)))
    assert all(login == logins[0] for login in logins) and player_of(logins[0]["token"])
    Kept(path).belongs_to("ann")
    assert Kept(path).login() == {**logins[0], "user": "ann"}
    assert system.WINDOWS or system.file_mode(path) == 0o600
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_login_file_may_be_saved_by_a_windows_tool(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "player"
    path.write_text('{"token": "key-a"}\n', encoding)
    assert Kept(path).login() == {"token": "key-a"}


def test_another_file_is_not_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "notes"
    path.write_text("[1, 2]")
    with pytest.raises(ValueError, match="choose another file"):
        Kept(path).login()
    assert path.read_text() == "[1, 2]"


SCRIPT = """
const sent = [];
class Socket {
  readyState = 1;
  constructor() { setTimeout(() => this.onopen()); }
  close() {}
  send(text) {
    const { msg, user = "player-a", token } = JSON.parse(text);
    if (msg !== "login") return;
    sent.push([user, token, text.includes("player-a")]);
    const reply = { msg, status: 0, user, oid: "1", resume: "r" };
    setTimeout(() => this.onmessage({ data: JSON.stringify(reply) }));
  }
}
globalThis.localStorage = {};
const options = { keep: "gems", WebSocket: Socket };
for (const more of [{}, {}, { user: "ann" }, {}]) await Client.open("x:1", { ...options, ...more });
console.log(JSON.stringify(sent));
process.exit();
"""


@pytest.mark.skipif(shutil.which("node") is None, reason="no node in PATH")
def test_a_browser_keeps_its_key_and_records_the_user(tmp_path: Path) -> None:
    program = tmp_path / "program.mjs"
    library = files("connserver.client").joinpath("connserver.min.js").read_text("utf-8")
    (tmp_path / "connserver.mjs").write_text(library, "utf-8")
    program.write_text('import { Client } from "./connserver.mjs";' + SCRIPT)
    done = subprocess.run(["node", program], capture_output=True, text=True, check=True)
    logins = json.loads(done.stdout)
    assert [(user, is_sent) for user, _, is_sent in logins] == [
        ("player-a", False),
        ("player-a", True),
        ("ann", False),
        ("ann", False),
    ]
    assert len({token for _, token, _ in logins}) == 1 and player_of(logins[0][1])
