"""A new game: `new`, the tests that it creates, and `dev` with a web page, a client and a reload."""

from __future__ import annotations

import functools
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.sync.client import ClientConnection, connect
from websockets.typing import Origin, Subprotocol

from tests.support.browser import CHROMIUM, PAGE_S, Browser
from tests.support.cluster import START_S, STOP_S, wait_for
from tests.support.plugin_folders import in_workers
from tests.support.ports import free_ports

pytestmark = pytest.mark.integration

CLI = [sys.executable, "-P", "-m", "connserver.cli"]


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    folder = Path(tempfile.mkdtemp(prefix="cs-test-"))
    folder.chmod(0o711)
    yield folder
    shutil.rmtree(folder)


@pytest.fixture(scope="module")
def gateway_port() -> int:
    """The first of three ports in a row that are free."""
    return free_ports(3)[0]


@pytest.fixture(scope="module")
def game(place: Path, gateway_port: int) -> Path:
    """A game whose gateways were moved to other ports in cluster.toml after it was made."""
    done = subprocess.run(
        [*CLI, "new", "star-field", "--template", "plain", "--gateway-port", "9123", "--json"],
        cwd=place,
        capture_output=True,
        text=True,
        check=True,
    )
    assert json.loads(done.stdout)["game"] == "star-field"
    file = place / "star-field" / "cluster.toml"
    text = file.read_text()
    for number in range(3):
        assert f'"127.0.0.1:{9123 + number}"' in text
        text = text.replace(f":{9123 + number}", f":{gateway_port + number}")
    file.write_text(text)
    return place / "star-field"


class Dev:
    """`cs-cluster dev --json` and its output."""

    def __init__(self, game: Path, port: int) -> None:
        self.process = subprocess.Popen(
            [*CLI, "--state-dir", str(game.parent / "state"), "dev", f"--port={port}", "--lag=10", "--json"],
            cwd=game,
            stdout=subprocess.PIPE,
            bufsize=0,  # `select` would miss a buffered line
            env={**os.environ, "NO_COLOR": "1"},
        )
        self.urls = self.next(START_S)

    def next(self, timeout_s: float = 60.0) -> dict[str, Any]:
        assert self.process.stdout is not None
        readable, _, _ = select.select([self.process.stdout], [], [], timeout_s)
        assert readable, f"dev said nothing for {timeout_s} s"
        answer = json.loads(self.process.stdout.readline())
        assert isinstance(answer, dict)
        if "still checking" in str(answer.get("reload")):  # the progress of a check on a slow machine
            return self.next(timeout_s)
        return answer


@pytest.fixture(scope="module")
def dev(game: Path, gateway_port: int) -> Iterator[Dev]:
    running = Dev(game, gateway_port)  # as in the tutorial; test_dev_visitors.py has a separate port
    yield running
    running.process.send_signal(signal.SIGINT)
    assert running.process.wait(STOP_S) == 0


class Player:
    """The page in a browser."""

    def __init__(self, socket: ClientConnection) -> None:
        self.socket = socket
        self.number = 0

    def call(self, msg: str, **fields: Any) -> dict[str, Any]:
        self.number += 1
        self.socket.send(json.dumps({"msg": msg, "id": self.number, **fields}))
        while True:
            message = json.loads(self.socket.recv(timeout=30))
            if message.get("id") == self.number:
                assert isinstance(message, dict)
                return message

    def event(self, msg: str, timeout_s: float) -> dict[str, Any]:
        while True:
            message = json.loads(self.socket.recv(timeout=timeout_s))
            if message["msg"] == msg:
                assert isinstance(message, dict)
                return message


@pytest.fixture
def player(dev: Dev, gateway_port: int) -> Iterator[Player]:
    origin = Origin(dev.urls["page"].rstrip("/"))
    where = f"ws://127.0.0.1:{gateway_port}/"
    with connect(where, origin=origin, subprotocols=[Subprotocol("connserver.v1.json")]) as socket:
        connected = Player(socket)
        assert connected.call("login", user="ann")["status"] == 0
        assert connected.call("room.join", room="field")["status"] == 0
        yield connected


def test_the_new_game_passes_its_own_test(game: Path) -> None:
    """Also below a folder with other settings for pytest, such as a clone of ConnServer."""
    (game.parent / "pytest.ini").write_text("[pytest]\naddopts = --unknown-option\n")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "."],
        cwd=game,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout


def test_an_existing_folder_is_not_changed(game: Path) -> None:
    before = (game / "plugin" / "main.py").read_text()
    done = subprocess.run(
        [*CLI, "new", "star-field"], cwd=game.parent, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert "already exists" in done.stderr
    assert (game / "plugin" / "main.py").read_text() == before


@pytest.mark.parametrize("name", ["room", "Star", "1st", "a" * 33, "x/../Y"])
def test_invalid_names_of_games_are_refused(place: Path, name: str) -> None:
    done = subprocess.run([*CLI, "new", name], cwd=place, capture_output=True, check=False)
    assert done.returncode == 2


def test_an_upgrade_can_be_finished_while_dev_runs(dev: Dev, game: Path) -> None:
    command = [*CLI, "--state-dir", str(game.parent / "state"), "upgrade", "--finish", "--yes"]
    done = subprocess.run(command, cwd=game, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_only_the_page_is_served(dev: Dev, game: Path, gateway_port: int) -> None:
    page = urllib.request.urlopen(dev.urls["page"], timeout=15)
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    html = page.read().decode()
    assert "[9123, 9124, 9125]" in html and "notes_box.js" in html
    gateways = urllib.request.urlopen(dev.urls["page"] + ".connserver/gateways.js", timeout=15).read()
    assert f'"127.0.0.1:{gateway_port + 2}"' in gateways.decode()
    library = urllib.request.urlopen(dev.urls["page"] + "connserver.min.js", timeout=15)
    assert library.headers["Content-Type"] == "text/javascript; charset=utf-8"

    def status(target: str) -> int:
        """The status of a refusal; 0 while the game starts, because a plugin could answer at this path."""
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(dev.urls["page"] + target, timeout=15)
        return 0 if refused.value.code == 503 else refused.value.code

    for target in ("../cluster.toml", "%2e%2e/cluster.toml", "..%2fcluster.toml", "plugin/main.py"):
        assert wait_for("an answer of the game", functools.partial(status, target), 20) == 404


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH")
def test_the_page_connects_to_the_game(dev: Dev, player: Player, tmp_path: Path) -> None:
    """The page logs in and joins the room with the client library in its folder, even if cookies are
    blocked.
    """
    settings = tmp_path / "profile" / "Default" / "Preferences"
    settings.parent.mkdir(parents=True)
    settings.write_text('{"profile": {"default_content_setting_values": {"cookies": 2}}}')
    with Browser(tmp_path / "profile", dev.urls["page"]):
        stars: dict[str, Any] = {}
        while not any(name.startswith("player-") for name in stars):
            stars = player.event("room.shared", PAGE_S).get("set", {}).get("stars", {})


def test_saving_a_plugin_reloads_it_without_a_disconnect(dev: Dev, game: Path, player: Player) -> None:
    def collect() -> dict[str, Any]:
        return player.call("star-field.collect", room="field")

    assert collect()["status"] == 0
    file = game / "plugin" / "main.py"
    text = file.read_text()
    count = "        self.stars[member.key] += 1\n"
    file.write_text(text.replace(count, f"{count}        return {{'stars': self.stars[member.key]}}\n"))
    assert wait_for("a call by the new version", lambda: collect().get("stars")) > 1
    assert dev.next() == {"reload": "main.py: reloaded"}

    (game / "plugin" / "level.tmx").write_text("<map/>")
    assert dev.next() == {"reload": "level.tmx: reloaded"}

    file.write_text("def broken(:\n")
    report = dev.next()["reload"]
    assert report.startswith("plugin/main.py:1: SyntaxError") and "not reloaded" in report
    assert wait_for("a call", lambda: collect().get("stars"))

    file.write_text(text + in_workers("os._exit(9)", "w-"))
    report = dev.next()["reload"]
    assert "exit status 9" in report and "not reloaded" in report
    assert wait_for("a call", lambda: collect().get("stars"))

    file.write_text(text.replace("member.key] += 1", "member.key] += one"))
    assert dev.next() == {"reload": "main.py: reloaded"}
    wait_for("a call by the new version", lambda: collect().get("incident"))
    note = dev.next()["plugin"]
    assert note["text"].startswith("star-field.collect failed: NameError: name 'one' is not defined")
    assert note["where"][0].endswith(": self.stars[member.key] += one")
    assert note["where"][0].startswith("plugin/main.py:")

    file.write_text(text)
    assert wait_for("no failure any more", lambda: collect()["status"] == 0)


def test_the_lag_is_reported(dev: Dev) -> None:
    assert dev.urls["lag_ms"] == 10


def test_a_page_from_another_origin_is_refused(dev: Dev, gateway_port: int) -> None:
    with pytest.raises(Exception, match="403"):
        connect(f"ws://127.0.0.1:{gateway_port}/", origin=Origin("http://evil.example"))


def test_dev_requires_a_single_machine(place: Path) -> None:
    nodes = "".join(f'[[nodes]]\nname = "n{number}"\nhost = "10.0.0.{number}"\n' for number in (1, 2, 3))
    (place / "three.toml").write_text(f'{nodes}[storage]\ndsn = "postgresql://10.0.0.1/game"\n')
    (place / "cluster.secret").write_text(f"{bytes(32).hex()}\n")
    (place / "cluster.secret").chmod(0o600)
    done = subprocess.run(
        [*CLI, "--cluster", str(place / "three.toml"), "dev"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert "nodes on several machines" in done.stderr
