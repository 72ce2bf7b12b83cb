"""The client library for Godot: everything in the native engine, and what differs in the web build."""

from __future__ import annotations

import asyncio
import gzip
import json
import re
import runpy
import shutil
import ssl
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import brotli
import pytest

from connserver.devtools.game_types.description import read_game
from connserver.devtools.game_types.gdscript import write_gdscript
from connserver.devtools.scaffold import Game, scaffold
from tests.clients import netcode_vectors, slow_lines, world_scenarios
from tests.clients.gems import addresses, cluster_with_gems, meet, program_in_readme, said_in_lobby
from tests.clients.godot import closing, engine, native
from tests.integration.client_drivers import HERE, InJavaScript, javascript
from tests.integration.client_languages import START_S, play_with
from tests.integration.client_story import SCENARIOS, GatewayProxy, Story
from tests.support.browser import Browser
from tests.support.certificates import REQUEST_CERTIFICATE
from tests.support.cluster import Cluster
from tests.support.input_scenarios import NESTED, REJECTED, STATE, STORIES, Script, nested_fields, scripted
from tests.support.room_scenarios import come_back, playing

pytestmark = pytest.mark.integration

DRIVER = engine.project(engine.LIBRARY, engine.HERE)
WRONG = "wrongly_typed.gd"
SETTINGS = """
[gateway]
files = "web"
file_headers = ["Cross-Origin-Opener-Policy: same-origin", "Cross-Origin-Embedder-Policy: require-corp"]
"""
REPORTER = b"""extends Node

func _ready() -> void:
	var client := ConnServerClient.new()
	client.gateways = [JavaScriptBridge.eval("GATEWAYS[0]")]
	add_child(client)
	await client.open("reporter")
	var room := await client.join("reports")
	room.send({text = JavaScriptBridge.eval("`${location.pathname} isolated: ${crossOriginIsolated}`")})
"""


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A self-signed certificate for localhost. Its key has the suffix `.key`."""
    path = tmp_path_factory.mktemp("tls") / "localhost.crt"
    files = ["-out", str(path), "-keyout", str(path.with_suffix(".key"))]
    subprocess.run(["openssl", *REQUEST_CERTIFICATE, *files], check=True, capture_output=True)
    return path


@pytest.fixture(scope="module")
def cluster(certificate: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    tls = f'tls_certificate_file = "{certificate}"\ntls_key_file = "{certificate.with_suffix(".key")}"\n'
    with cluster_with_gems(tmp_path_factory.mktemp("games"), SETTINGS + tls) as made:
        yield made


def play(
    story: Callable[[InJavaScript, list[str]], Awaitable[None]], files: dict[str, bytes], *, web: bool = False
) -> None:
    """Start the driver with these extra files. The story gets it, and the lines that the engine prints."""

    async def run() -> None:
        async with javascript() as driver:
            with (engine.running if web else native.running)(DRIVER | files, driver.url) as printed:
                try:
                    await asyncio.wait_for(asyncio.shield(driver.connected), START_S)
                    await story(driver, printed)
                finally:
                    print(*printed, sep="\n")
        assert not [line for line in printed if "SCRIPT ERROR" in line and "Parse Error" not in line]

    asyncio.run(run())


async def meet_the_sample(cluster: Cluster, driver: InJavaScript) -> None:
    sample = asyncio.create_task(driver.do({"do": "sample", "gateways": addresses(cluster)}))
    assert await meet(cluster) == (await sample)["ok"]


async def check_types(driver: InJavaScript, printed: list[str]) -> None:
    """The engine reads the types, and finds the wrong lines of a program."""
    sent = [{"to": None}, {"to": None, "text": "no"}]
    assert await driver.do({"do": "run", "file": "res://typed.gd"}) == {"ok": [2.5, 7, 5, None, sent]}
    assert await driver.do({"do": "run", "file": f"res://{WRONG}"}) == {"ok": None}
    lines = DRIVER[WRONG].decode().splitlines()
    wrong = {str(number) for number, line in enumerate(lines, start=1) if "# wrong" in line}
    async with asyncio.timeout(START_S):  # the page sends them one by one
        while {*re.findall(rf"{WRONG}:(\d+)", "\n".join(printed))} != wrong:
            await asyncio.sleep(0.05)


async def check_inputs(driver: InJavaScript, printed: list[str]) -> None:
    for story in STORIES:
        await story(driver)
    async with asyncio.timeout(START_S):
        while not all(any(warning in line for line in printed) for warning in REJECTED):
            await asyncio.sleep(0.05)
    assert sum("was rejected" in line for line in printed) == len(REJECTED)
    assert nested_fields(printed) == NESTED


async def check_vectors(driver: InJavaScript) -> None:
    results = (await driver.do({"do": "run", "file": "res://netcode_vectors.gd"}))["ok"]
    for section, scenarios in netcode_vectors.VECTORS.items():
        for scenario, steps in zip(scenarios, results[section], strict=True):
            for step, actual in zip(scenario["steps"], steps, strict=True):
                netcode_vectors.check_step(scenario["name"], step, actual)


async def check_worlds(driver: InJavaScript, printed: list[str]) -> None:
    results = (await driver.do({"do": "run", "file": "res://world_scenarios.gd"}))["ok"]
    world_scenarios.check_results(results["scenarios"])
    world_scenarios.check_slides(results["slides"])
    async with asyncio.timeout(START_S):
        while not any("input avatar.steer was rejected: refused: stunned" in line for line in printed):
            await asyncio.sleep(0.05)


async def check_shooter(driver: InJavaScript, folder: Path) -> None:
    """The sample moves and fires within a frame, without the server, and steps as the template does."""
    scaffold(Game(name="shooter", gateway_port=9000), folder, "shooter")
    step, random = runpy.run_path(str(folder / "plugin/main.py"))["step"], Random(1)
    ship = {"x": 20.0, "y": 1590.0, "vx": 0.0, "vy": 0.0, "angle": 0.0, "hp": 3}
    directions = [(random.uniform(-1, 1), random.uniform(-1, 1)) for _ in range(20)] + [(0, 0)] * 3
    moves = [{"dx": dx, "dy": dy, "angle": 4 * dx} for dx, dy in directions for _ in range(10)]
    fields = {"ships": {"ann": ship}, "shots": {}, "scores": {"ann": 0}}
    state = {**STATE, "room": "arena:k3", "inputs": ["arena.move", "arena.fire"], "set": fields}
    async with scripted(driver, state) as script:
        result = await script.do("shooter", gateways=[script.address], ship=ship, moves=moves)
    assert result["drawn"]["x"] > ship["x"] and result["shot"]["hit"] == ""
    assert {frame[2] for frame in script.received if isinstance(frame, list) and frame[1:]} == {
        *state["inputs"]
    }
    for move in moves:
        step(ship, **move)
    assert result["stepped"] == pytest.approx(ship)


async def check_realm(driver: InJavaScript, folder: Path) -> None:
    """The sample shows the template's tiles, moves without the server, and hits the monster beside it."""
    scaffold(Game(name="realm", gateway_port=9000), folder, "world")
    tiles = re.findall(r'<tile id="\d+" type="(\w+)"', (folder / "plugin/tiles.tsx").read_text())
    route, fields = [0, 0, 1050, 1050], ["name", "hp", "max_hp"]
    rows = {"self": [0, route, "Ann", 50, 60], "near": {"slime": [1, route, "slime", 12, 12]}}
    state = world_scenarios.whole({**rows, "own": [5, {"gold": 30}]})
    kinds = [{"name": name, "fields": fields} for name in ("hero", "monster")]
    state["world"] |= {"kinds": kinds, "own": ["speed", "bag"]}
    async with scripted(driver, state) as script:
        script.results["room.join"] = world_scenarios.JOINED
        script.results["realm.chunk"] = world_scenarios.chunk(31)["fields"]
        shown = await script.do("realm", gateways=[script.address])
    assert (shown["figures"], shown["status"]) == (["slime", "me"], "50 / 60 hp, 30 gold")
    assert (shown["tiles"], shown["corner"]) == (tiles, "bridge")
    inputs = [frame[2:4] for frame in script.received if isinstance(frame, list)]
    assert ["avatar.steer", {"dx": 1, "dy": 0}] in inputs and ["realm.hit", {"target": "slime"}] in inputs


async def check_kick(cluster: Cluster, driver: InJavaScript, scheme: str, *, stalls: bool = True) -> None:
    """A plugin kicks a game that has more unread data than a web build's flow control allows.

    A proxy shows when a stalled game's connection has ended. Unlike a gateway, it answers later writes with a
    reset, which makes a browser lose the close code.
    """
    proxy, game, events = GatewayProxy(cluster.gateways[0]), Script(driver, STATE), 30
    await proxy.build()
    async with asyncio.timeout(START_S):
        gateways = [f"{scheme}://localhost:{proxy.port if stalls else cluster.ports[0]}"]
        await game.do("open", user=f"{scheme}-cheat", gateways=gateways, options={"trusts": scheme == "wss"})
        if stalls:
            await game.do("stall")
        reply = asyncio.create_task(game.do("call", method="counter.cheat", fields={"events": events}))
        await proxy.wait_until_unused()
        await game.do("wake", calls=0)
        assert await reply == {"value": 0}
        assert (await game.do("told", count=events + 1))[-1]["fields"] == {"text": "cheating"}
        assert (await driver.do({"do": "told", "as": "a", "count": 1}))["error"]["why"] == "kicked"
    await proxy.remove()


async def check_frames(driver: InJavaScript, tls: ssl.SSLContext | None) -> None:
    """All three forms of a frame's length in both directions, fragments, pings and invalid frames."""
    gateway = Script(driver, STATE)
    gateway.results["hello"] = {"limits": {"message_bytes": 1 << 20}}
    async with closing.listening(gateway, tls):
        await gateway.do("open", user="ann", gateways=[gateway.address + "/a?b"], options={"trusts": True})
        assert gateway.socket.request is not None and gateway.socket.request.path == "/a?b"
        for size in (*range(70, 100), 65_000, 500_000):
            fields = gateway.results["echo"] = {"text": "é" + "x" * size}
            assert (await gateway.do("call", method="echo", fields=fields))["text"] == fields["text"]
            assert any(frame.get("text") == fields["text"] for frame in gateway.received)
        gateway.results["echo"], controls = {}, "".join(map(chr, range(1, 32))) + "\\v\\\v"
        await gateway.do("call", method="echo", fields={"text": controls})
        assert any(frame.get("text") == controls for frame in gateway.received)
        await (await gateway.socket.ping())
        await gateway.socket.send(['{"msg":"in', ' parts"}'])
        assert (await gateway.do("told", count=1))[0]["name"] == "in parts"
        for invalid in (b"\x83\x00", b"\x81\x80mask", b"\x81\x7f" + b"\xff" * 8):
            gateway.resumed.clear()
            gateway.socket.transport.write(invalid)
            await gateway.resumed.wait()
        await gateway.do("close")


async def check_certificates(driver: InJavaScript, tls: ssl.SSLContext) -> None:
    """The client skips a gateway whose certificate is not trusted, or is for another host."""
    impostor = Script(driver, STATE)
    async with closing.listening(impostor, tls), scripted(driver, STATE) as plain:
        for host, trusts in (("localhost", False), ("127.0.0.1", True)):
            gateways = [impostor.address.replace("localhost", host), plain.address]
            await plain.do("open", user="ann", gateways=gateways, options={"trusts": trusts})
            await plain.do("close")
    assert not impostor.received


def test_the_native_socket(certificate: Path) -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, certificate.with_suffix(".key"))

    async def story(driver: InJavaScript, _: list[str]) -> None:
        for context in (None, tls):
            await closing.check_closes(driver, context)
            await check_frames(driver, context)
        await check_certificates(driver, tls)

    play(story, {certificate.name: certificate.read_bytes()})


def test_freed_listeners_bytes_and_blocked_storage() -> None:
    async def story(driver: InJavaScript, _: list[str]) -> None:
        assert (await driver.do({"do": "run", "file": "res://engine_values.gd"}))["ok"] == {
            "listeners": 1,
            "bytes": '{"saves":["YWJj",""]}',
            "vectors": "a vector cannot be sent; write {x = at.x, y = at.y}",
            "kept": [True, False],
        }

    play(story, {})


def test_unreferenced_rooms_report_their_end() -> None:
    async def story(driver: InJavaScript, _: list[str]) -> None:
        result = await driver.do({"do": "run", "file": "res://endings.gd"})
        assert result["ok"] == {"left": ["closed", "kicked"]}

    play(story, {})


def test_slow_lines() -> None:
    link = "addons/connserver/link.gd"
    files = DRIVER | {
        "driver.gd": DRIVER["slow_line.gd"],
        "addons/connserver/native_socket.gd": DRIVER["fake_socket.gd"],
        link: DRIVER[link].replace(b"Time.get_ticks_msec()", b'int(Engine.get_meta("ms"))'),
    }
    with native.started(engine.with_class_list(files), "--no-header") as godot:

        def exchange(frame: dict[str, Any]) -> Any:
            assert godot.stdout is not None
            print(json.dumps(frame), file=godot.stdin, flush=True)
            line = godot.stdout.readline()
            assert line.startswith("{"), line
            return json.loads(line)

        for scenario in slow_lines.SCENARIOS:
            exchange({})
            scenario(exchange)


def test_the_editor_imports_the_project_without_warnings() -> None:
    with native.started(engine.project(engine.LIBRARY), "--import") as editor:
        output = editor.communicate(timeout=START_S)[0]
    assert editor.returncode == 0 and "ERROR" not in output and "WARNING" not in output, output


def test_in_the_native_engine(cluster: Cluster, certificate: Path, tmp_path: Path) -> None:
    files = {
        certificate.name: certificate.read_bytes(),
        "vectors.json": netcode_vectors.PATH.read_bytes(),
        "worlds.json": json.dumps([*world_scenarios.SCENARIOS.values()]).encode(),
        "slides.json": world_scenarios.SLIDE_VECTORS.read_bytes(),
        "game.gd": write_gdscript(read_game([HERE / "typed_game"]), "game.gd").encode(),
        "readme.gd": program_in_readme(engine.LIBRARY / "README.md", "gdscript", cluster).encode(),
    }

    async def story(driver: InJavaScript, printed: list[str]) -> None:
        for scheme in ("ws", "wss"):
            await check_kick(cluster, driver, scheme)
        await play_with(cluster, driver, "godot-")
        await check_inputs(driver, printed)
        await check_vectors(driver)
        await check_worlds(driver, printed)
        await check_shooter(driver, tmp_path / "shooter")
        await check_realm(driver, tmp_path / "realm")
        await meet_the_sample(cluster, driver)
        await driver.do({"do": "add", "file": "res://readme.gd"})
        assert await said_in_lobby(cluster) == "Hello from Godot!"
        await check_types(driver, printed)

    play(story, files)


@pytest.mark.browser
def test_in_the_web_build(cluster: Cluster) -> None:
    """A browser has another socket, which needs flow control, and another file system."""

    async def story(driver: InJavaScript, printed: list[str]) -> None:
        await closing.check_closes(driver)
        await closing.a_write_during_the_closing_handshake_loses_nothing(driver)
        await check_kick(cluster, driver, "ws", stalls=False)
        await check_inputs(driver, printed)
        async with playing() as (played, address):
            await come_back(played, driver, address)
        for number, name in enumerate(("each connection breaks soon", "kicked while", "a state of 300 KB")):
            (scenario,) = [scenario for scenario in SCENARIOS if scenario["name"].startswith(name)]
            await Story(cluster, driver, f"web-{number}-").run(scenario)

    play(story, {}, web=True)


@pytest.mark.browser
def test_a_gateway_serves_a_precompressed_web_build(cluster: Cluster, tmp_path: Path) -> None:
    build = shutil.copytree(engine.engine(), cluster.folder / "web/play")
    (build / "index.wasm.br").write_bytes(brotli.compress((build / "index.wasm").read_bytes(), quality=0))
    (build / "index.js.gz").write_bytes(gzip.compress((build / "index.js").read_bytes()))
    for name in ("index.wasm", "index.js"):
        (build / name).unlink()
    (build / "game.pck").write_bytes(engine.pack({**DRIVER, "driver.gd": REPORTER}))
    arguments = ["--headless", "--audio-driver", "Dummy"]
    (build / "index.html").write_text(engine.PAGE.replace("ARGUMENTS", json.dumps(arguments)))
    with Browser(tmp_path / "profile", f"http://127.0.0.1:{cluster.ports[0]}/play"):
        assert asyncio.run(said_in_lobby(cluster, "reports")) == "/play/ isolated: true"
