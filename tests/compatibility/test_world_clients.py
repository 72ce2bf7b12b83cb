"""The world libraries of releases with today's server, and today's with the servers of releases."""

import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.compatibility.releases import Release
from tests.support.cluster import PATIENT, new_cluster
from tests.support.commits import ROOT
from tests.support.meshes import HOUSE, obj_text

NODE = shutil.which("node")

pytestmark = [pytest.mark.integration, pytest.mark.skipif(NODE is None, reason="no node in PATH")]

GAME = """
from connserver import Plugin
from connserver.world import Avatar, TileMap, World

plugin = Plugin("yard", "1.0.0")
world = World(plugin, "yard", TileMap.from_text("#...."))

@world.avatar("walker")
class Walker(Avatar):
    pass
"""

# Both programs print the first tile when its chunk arrives, why they have left, and why they cannot return.
PYTHON = """
import asyncio, sys
from connserver.client import Client, Refused

async def main():
    async with asyncio.timeout(120), Client(sys.argv[1], user=sys.argv[2]) as client:
        world, ends = await client.world("yard"), asyncio.Queue()
        world.on("chunk", lambda _: print(chr(world.map.tile(0, 0, 0))))
        if world.map.tile(0, 0, 0):
            print(chr(world.map.tile(0, 0, 0)))
        world.on("left", ends.put_nowait)
        print(await ends.get())
        try:
            await client.world("yard")
        except Refused as error:
            print(error.reason)

asyncio.run(main())
"""
JAVASCRIPT = """
const [address, user, library] = process.argv.slice(1), { Client } = await import(library);
setTimeout(process.exit, 120000);
const client = await Client.open(address, { user }), world = await client.world("yard");
const show = () => console.log(String.fromCharCode(world.map.tile(0, 0, 0)));
world.on("chunk", show);
if (world.map.tile(0, 0, 0)) show();
console.log(await new Promise(resolve => world.on("left", resolve)));
await client.world("yard").catch(error => console.log(error.reason ?? String(error)));
"""


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "plugin.toml").write_text(
        'name = "yard"\nversion = "1.0.0"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (tmp_path / "main.py").write_text(GAME)
    with new_cluster(nodes=1, groups=2, plugins=[tmp_path], more=PATIENT, database=False) as made:
        yield made


@pytest.fixture
def start_players(cluster):
    """Starts both programs with the libraries in a folder, and returns their outputs."""

    def start(folder: Path, name: str):
        address, library = f"127.0.0.1:{cluster.ports[0]}", cluster.folder / f"{name}.mjs"
        shutil.copy(folder / "connserver/client/connserver.min.js", library)
        for command in (
            [sys.executable, "-uc", PYTHON, address, f"{name}-python"],
            [
                NODE,
                "--experimental-websocket",
                "--input-type=module",
                "-e",
                JAVASCRIPT,
                address,
                f"{name}-node",
                library.as_uri(),
            ],
        ):
            process = stack.enter_context(
                subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            yield process.stdout

    with ExitStack() as stack:
        yield start


def is_outdated(output, reason: str) -> bool:
    """Whether a program has left the world, and cannot return for this reason.

    The zone's group can send the new map before the player's group ends the membership. A released library
    then requests its chunks, and reports them even after it has left.
    """
    return "outdated\n" in output and any(reason in line for line in output)


def test_released_libraries_play_until_the_world_becomes_editable(cluster, start_players, tmp_path):
    cluster.up()
    released, current = (
        [*start_players(Release.shared("0.4.0").folder, "old")],
        [*start_players(ROOT, "new")],
    )
    assert [output.readline() for output in released + current] == ["#\n"] * 4
    (tmp_path / "main.py").write_text(GAME.replace('"#....")', '"~...."), editable=True'))
    cluster.ask("plugin", "reload", "yard")
    for output in released:
        assert is_outdated(output, "update its ConnServer library")
    assert all("~\n" in output for output in current)


def test_released_libraries_play_on_a_3d_map_until_it_has_floors(cluster, start_players, tmp_path):
    level = 'load(__file__[:-7] + "level.obj", markers=[Marker("start", (1, 0, 1))])'
    game = GAME.replace('from_text("#....")', level).replace("Avatar, TileMap", "Avatar, Marker, TileMap")
    (tmp_path / "main.py").write_text(game)
    (tmp_path / "level.obj").write_text(obj_text(*HOUSE[:3]))
    cluster.up()
    released, current = [*start_players(Release.shared("0.5.0").folder, "old")], [*start_players(ROOT, "new")]
    assert all("d\n" in output for output in released + current), "the first tile has the height 100"
    # The lowest ground is now another, so the new first tile has the height 200.
    (tmp_path / "level.obj").write_text(obj_text(*HOUSE, [(0, -1, 12), (1, -1, 12), (1, -1, 13)]))
    cluster.ask("plugin", "reload", "yard")
    for output in released:
        assert is_outdated(output, "floors above each other")
    assert all(f"{chr(200)}\n" in output for output in current)


@pytest.mark.parametrize("release", ["0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"])
def test_todays_libraries_play_on_a_released_server(cluster, start_players, release):
    cluster.environment = Release.shared(release).environment
    cluster.up()
    assert [output.readline() for output in start_players(ROOT, "new")] == ["#\n"] * 2
