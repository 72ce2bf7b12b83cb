"""Visitors of `cs-cluster dev` can play, but reach neither the plugin's output nor the playground."""

from __future__ import annotations

import http.client
import json
import socket
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import SplitResult, urlsplit

import pytest
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

from gateway.overlay.service import NOTES_PATH, OVERLAY_PATHS
from tests.console.page.tab import Tab
from tests.support.browser import CHROMIUM
from tests.support.certificates import threaded_client_context
from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.forked import start_command
from tests.support.tunnel import NAME, STYLES, tunnel

pytestmark = pytest.mark.integration

SECRET = "the treasure is under the oak"
MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
PLUGIN = f"""
from connserver import Context, Object, Plugin

plugin = Plugin("game", "1")

@plugin.method("game.dig")
def dig(ctx: Context, me: Object) -> None:
    print({SECRET!r})
"""
PAGE = """<!doctype html><body><script type="module">
import { Client } from "/.connserver/connserver.min.js";
const me = await Client.open(window.GATEWAYS, { openMs: 60000 });
await me.call("game.dig");
document.body.append(`playing at ${location.hostname}`);
</script>"""
OVERLAY = "document.querySelector('div').shadowRoot"


@dataclass
class Dev:
    """The addresses that `dev` and `console` have printed."""

    page: SplitResult
    output: SplitResult
    console: SplitResult


@dataclass
class Visitor:
    """Sends requests to the tunnel at `port`."""

    port: int
    certificate: Path

    def request(self, path: str, body: str | None = None, **headers: str) -> tuple[int, str]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            context = threaded_client_context(self.certificate)
            connection.sock = context.wrap_socket(self._socket(), server_hostname=NAME)
            headers = {"Host": NAME, "Content-Type": "application/json", **headers}
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def dig(self, origin: str) -> None:
        context = threaded_client_context(self.certificate)
        with connect(f"wss://{NAME}/", sock=self._socket(), ssl=context, origin=origin) as websocket:
            websocket.send('{"msg":"game.dig"}\n')
            assert json.loads(websocket.recv(60))["status"] == 0

    def _socket(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.port), timeout=60)


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    plugin = tmp_path_factory.mktemp("game")
    (plugin / "plugin.toml").write_text(MANIFEST)
    (plugin / "main.py").write_text(PLUGIN)
    with new_cluster(nodes=1, groups=1, plugins=[plugin], more=PATIENT) as cluster:
        (cluster.folder / "web").mkdir()
        (cluster.folder / "web" / "index.html").write_text(PAGE)
        with (cluster.folder / "up.err").open("w") as errors:
            command = [*cluster.words, "dev", "--port=0", "--json"]
            cluster.process = start_command(command, cluster.environ(), errors.fileno())
        line = cluster.process.stdout.readline()
        assert line, cluster.errors()
        printed = json.loads(line)
        yield Dev(*map(urlsplit, (printed["page"], printed["output"], cluster.ask("console")["address"])))


@pytest.fixture(params=STYLES)
def visitor(dev: Dev, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Visitor]:
    with tunnel(dev.page.port, request.param, tmp_path) as port:
        yield Visitor(port, tmp_path / "cert")


def test_a_visitor_plays_but_only_the_key_shows_the_output(dev: Dev, visitor: Visitor) -> None:
    visitor.dig(f"https://{NAME}")
    key = dev.output.fragment
    wait_for("the output", lambda: SECRET in visitor.request(NOTES_PATH, Authorization=f"Bearer {key}")[1])
    like_the_developer = {"Host": dev.page.netloc, "Origin": f"http://{dev.page.netloc}"}
    for headers in ({}, like_the_developer, {"Origin": "https://other.example"}):
        for path in ("/", "/.connserver/gateways.js", *OVERLAY_PATHS):
            status, text = visitor.request(path, **headers)
            assert status == (403 if path == NOTES_PATH else 200)
            assert SECRET not in text and key not in text


def test_a_foreign_page_cannot_play(visitor: Visitor) -> None:
    with pytest.raises(InvalidStatus, match="403"):
        visitor.dig("https://other.example")


def test_the_games_address_has_no_playground(visitor: Visitor) -> None:
    assert visitor.request("/playground/page.js")[0] == 404
    assert visitor.request("/api/playground", "{}")[0] == 404


@pytest.mark.parametrize("style", STYLES)
def test_a_tunnel_to_the_console_does_not_open_the_playground(dev: Dev, style: str, tmp_path: Path) -> None:
    with tunnel(dev.console.port, style, tmp_path) as port:
        visitor = Visitor(port, tmp_path / "cert")
        for origin in (f"https://{NAME}", "https://other.example"):
            assert visitor.request("/api/playground", "{}", Origin=origin)[0] == 403
        local = f"localhost:{dev.console.port}"
        assert visitor.request("/api/playground", "{}", Host=local, Origin=f"http://{local}")[0] == 401


@pytest.mark.browser
@pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium")
def test_a_browser_plays_under_each_name_and_shows_output_only_where_it_was_unlocked(
    dev: Dev, tmp_path: Path
) -> None:
    names = f"--host-resolver-rules=MAP {NAME} 127.0.0.1, MAP laptop.local 127.0.0.1"
    flags = (names, "--no-proxy-server", "--ignore-certificate-errors")
    with (
        tunnel(dev.page.port, "rewriting", tmp_path) as port,
        closing(Tab(tmp_path / "profile", *flags)) as tab,
    ):
        tab.open(f"http://localhost:{dev.page.port}/")
        tab.sees("playing at localhost")
        assert tab.run("GATEWAYS[0]").startswith("127.0.0.1:")
        tab.until(f"t.press({OVERLAY}.querySelector('button'))")
        tab.until(f"{OVERLAY}.textContent.includes('open the `output` address')")
        tab.open(dev.output.geturl())
        tab.sees("playing at 127.0.0.1")
        assert tab.run("location.href") == dev.page.geturl()
        tab.until(f"t.press({OVERLAY}.querySelector('button'))")
        tab.until(f"{OVERLAY}.textContent.includes({SECRET!r})")
        for address in (f"https://{NAME}:{port}/", f"http://laptop.local:{dev.page.port}/"):
            tab.open(address)
            tab.sees(f"playing at {urlsplit(address).hostname}")
            assert tab.run(f"fetch('{NOTES_PATH}').then(response => response.status)") == 403
            assert tab.run(f"{OVERLAY}.host.hidden")
        assert tab.problems == []
        # This page is now a foreign one, in the browser that has the key.
        notes = f"http://{dev.page.netloc}{NOTES_PATH}"
        assert tab.run(f"fetch('{notes}', {{ credentials: 'include' }}).then(() => false, () => true)")
