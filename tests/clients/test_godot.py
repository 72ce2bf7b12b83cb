"""The client library for Godot, in the real engine: all scenarios, the sample, and the types of a game."""

from __future__ import annotations

import asyncio
import gzip
import json
import re
import runpy
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from random import Random

import brotli
import pytest

from connserver.devtools.game_types.description import read_game
from connserver.devtools.game_types.gdscript import write_gdscript
from connserver.devtools.scaffold import Game, scaffold
from tests.clients import netcode_vectors, world_scenarios
from tests.clients.gems import addresses, cluster_with_gems, meet, program_in_readme, said_in_lobby
from tests.clients.godot import engine
from tests.integration.client_drivers import HERE, InJavaScript, javascript
from tests.integration.client_languages import START_S, play_with
from tests.support.browser import CHROMIUM, Browser
from tests.support.cluster import Cluster
from tests.support.input_scenarios import REJECTED, STATE, STORIES, scripted

pytestmark = [
    pytest.mark.integration,
    pytest.mark.browser,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium, chromium-browser or google-chrome in PATH"),
    pytest.mark.skipif(engine.NPM is None, reason="no npm in PATH, which downloads Godot's web build"),
]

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
def _engine() -> None:
    try:
        engine.engine()
    except subprocess.SubprocessError as error:
        pytest.skip(f"Godot's web build was not downloaded: {error}")


@pytest.fixture(scope="module")
def cluster(_engine: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_with_gems(tmp_path_factory.mktemp("games"), SETTINGS) as made:
        yield made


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


def test_in_the_engine(cluster: Cluster, tmp_path: Path) -> None:
    files = {
        **DRIVER,
        "vectors.json": netcode_vectors.PATH.read_bytes(),
        "worlds.json": json.dumps([*world_scenarios.SCENARIOS.values()]).encode(),
        "slides.json": world_scenarios.SLIDE_VECTORS.read_bytes(),
        "game.gd": write_gdscript(read_game([HERE / "typed_game"]), "game.gd").encode(),
        "readme.gd": program_in_readme(engine.LIBRARY / "README.md", "gdscript", cluster).encode(),
    }

    async def story() -> None:
        async with javascript() as driver:
            with engine.running(files, driver.url) as printed:
                try:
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
                finally:
                    print(*printed, sep="\n")

    asyncio.run(story())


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
