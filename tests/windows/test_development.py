"""What a developer does on Windows."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess
import sys
from contextlib import closing, contextmanager
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest

from connserver.client import Client
from connserver.errors import ClientError
from tests.console.page.tab import Tab
from tests.support.cluster import wait_for
from tests.support.local_ports import check_local_ports
from tests.support.ports import free_ports
from tests.support.shared import public_directory
from tests.support.templates import log_in_by_name

pytestmark = [pytest.mark.integration, pytest.mark.timeout(1200)]

WALK = """setInterval(() => {
  const field = document.getElementById("field"), box = field.getBoundingClientRect();
  const x = Math.random(), y = Math.random();
  field.onpointermove({ clientX: box.left + x * box.width, clientY: box.top + y * box.height });
}, 700)"""
SCORE = """Number([...document.getElementById("scores").children]
  .find(row => row.children[0]?.textContent === "ann").children[1].textContent)"""
BLOCKING_HANDLER = """
@plugin.method("game.wait")
def wait(ctx, me):
    ours, theirs = __import__("socket").socketpair()
    ours.recv(1)
"""
PORTABLE_TESTS = (
    "tests/smoke",
    "tests/unit/system",
    "tests/unit/installer",
    "tests/integration/test_storage_loopback.py",
)


def edit(game, old, new):
    """Save the plugin as a Windows editor does."""
    file = game / "plugin" / "main.py"
    text = file.read_text("utf-8")
    assert old in text
    file.write_text(text.replace(old, new), "utf-8", newline="\r\n")


def read_until(process, pattern):
    for line in process.stdout:
        print(line, end="")
        assert "Traceback" not in line
        if re.search(pattern, line):
            return line
    raise AssertionError(f"the command ended without printing {pattern}")


@contextmanager
def running(windows, *arguments, **options):
    with windows.start(*arguments, **options) as process:
        try:
            yield process
        finally:
            windows.cs("down", **options)
            print(process.stdout.read())
    assert process.returncode == 0


def call(port, method):
    async def ask():
        async with Client(f"ws://127.0.0.1:{port}", user="bob") as client:
            return await client.call(method)

    return asyncio.run(ask())


def best_score(port):
    return [row["score"] for row in call(port, "best.top")["rows"] if row["name"] == "ann"]


def collect_gem(tab, worth=1):
    """Play until the player's score has grown by `worth`, and return it."""
    tab.until(f"{SCORE} >= 0")
    tab.until(f"{SCORE} >= {tab.run(SCORE) + worth}")
    return tab.run(SCORE)


@pytest.mark.browser
def test_a_game_is_developed_on_windows_and_moves_to_linux(windows, tmp_path):
    game, ports = windows.clone / "gems", free_ports(3)
    windows.cs("new", "gems", "--gateway-port", ports[0])
    assert " passed" in windows.cs("test", cwd=game)
    windows.cs("test", "-k", "no_such_test", cwd=game, status=pytest.ExitCode.NO_TESTS_COLLECTED)
    edit(game, "SECONDS = 60", "SECONDS = 6000")
    edit(game, "REACH = 4.5", "REACH = 10")
    log_in_by_name(game)
    (game / "web" / "sub" / ".hidden").mkdir(parents=True)
    (game / "web" / "sub" / ".hidden" / "a.txt").write_text("hidden")

    with running(windows, "dev", "--port=0", "--json", cwd=game) as dev, closing(Tab(tmp_path)) as tab:
        page = json.loads(read_until(dev, '"page"'))["page"]
        tab.send("Page.addScriptToEvaluateOnNewDocument", source="sessionStorage.player = 'ann'")
        assert "already running" in windows.cs("dev", "--port", urlsplit(page).port, cwd=game, status=1)
        tab.open(page)
        tab.press("Play")
        tab.run(WALK)
        collect_gem(tab)

        edit(game, '["gems"] += 1', '["gems"] += 1000  # größer')
        read_until(dev, "main.py: reloaded")
        score = collect_gem(tab, 1000)

        drill = windows.ask("drill", "--kill=worker", "--yes", "--seconds=5", cwd=game)
        assert drill["acked"] and (drill["lost"], drill["duplicated"]) == (0, 0)
        assert collect_gem(tab, 1000) > score

        edit(game, "+= 1000", "+= tpyo")
        read_until(dev, "main.py: reloaded")  # the first error can precede this line, but it repeats
        assert re.search(r"plugin\W+main\.py:\d+", read_until(dev, "tpyo"))
        edit(game, "+= tpyo", "+= 1000; self.ends = ctx.now")
        best = wait_for("the end of the match", lambda: best_score(ports[0]), 120)
        assert best[0] > score

        edit(game, "def clamp", BLOCKING_HANDLER + "def clamp")
        for _ in range(2):  # the previous save, and this one
            read_until(dev, "main.py: reloaded")
        with pytest.raises(ClientError):
            call(ports[0], "game.wait")
        assert "plugin/main.py:" in read_until(dev, "the worker was in wait")

        wait_for(
            "a healthy cluster",
            lambda: all(row["state"] == "ready" for row in windows.ask("status", cwd=game)["processes"]),
            120,
        )
        print(
            "refused without a key:",
            check_local_ports(windows.state / "gems" / "run", [*ports, urlsplit(page).port]),
        )
        for site in (page, f"http://127.0.0.1:{ports[0]}/"):
            for path in ("sub%5C.hidden%5Ca.txt", "sub%5C..%5C..%5Ccluster.toml", "C:%5Cwindows%5Cwin.ini"):
                with pytest.raises(HTTPError, match=r"40[04]") as refusal:
                    urlopen(site + path)
                refusal.value.close()

        tab.open(windows.ask("console", cwd=game)["address"])
        tab.sees("n3")
        assert "größe 1" in windows.cs("backup", "größe 1.backup", cwd=game)

    with public_directory() as server:
        command = [sys.executable, "-m", "connserver.cli", "--state-dir", server / "state"]
        try:
            restore = ["up", "cluster.toml", "--detach", "--from", game / "größe 1.backup"]
            (server / "local.toml").write_text('runs_as = "production"')
            subprocess.run([*command, *restore], cwd=server, check=True)
            assert best_score(ports[0]) == best
        finally:
            subprocess.run([*command, "down"], cwd=server, check=False)


def test_types_reads_a_plugins_files_as_workers_do(windows):
    windows.cs("new", "quiz")
    edit(windows.clone / "quiz", "GEMS = 9", "GEMS = 9\nassert '東京' in open(__file__).read()")
    windows.cs("types", "quiz.d.ts", cwd=windows.clone / "quiz")


def test_single_quotes_are_explained(windows):
    assert "single quotes" in windows.cs("sql", "'select", "1'", status=2)


def test_the_sample_cluster_runs(windows):
    file, first = windows.clone / "cluster.toml", free_ports(4)[0]
    file.write_bytes(re.sub(rb":900(\d)", lambda port: b":%d" % (first + int(port[1])), file.read_bytes()))
    with running(windows, "up", "cluster.toml") as up:
        read_until(up, "in a browser")
        assert "hello" in windows.cs("send", "msg:ping", "text:hello")
        windows.cs("gateway", "add", "--listen", added := f"127.0.0.1:{first + 3}")
        windows.cs("send", "msg:ping", "--gateway", added)
        assert "not a valid file name" in windows.cs("backup", "at-09:10.backup", status=1)
        windows.cs("plugin", "new", "notes")
        windows.cs("plugin", "attach", "notes")
        assert "features are enabled" in windows.cs("upgrade", "--finish")


@pytest.mark.parametrize("command", ["service install", "bench", "profile", "node invite"])
def test_an_unsupported_command_says_so_in_one_sentence(windows, command):
    assert re.fullmatch(r"cs-cluster: .*Linux.*\n", windows.cs(*command.split(), status=1))


def test_the_portable_tests_pass(windows, tmp_path):
    # No pipe: these tests kill processes, and Wine can then leave a half-started child that keeps it open.
    with (tmp_path / "output").open("wb") as output:
        status = windows.start("test", *PORTABLE_TESTS, stdout=output).wait()
    assert status == 0, (tmp_path / "output").read_text("utf-8", errors="replace")
