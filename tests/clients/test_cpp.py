"""The client library for C++, compiled strictly: all scenarios, and malformed frames."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from websockets.asyncio.server import serve
from websockets.frames import Frame, Opcode
from websockets.typing import Subprotocol

from connserver.devtools.scaffold import Game, scaffold
from tests.clients import slow_lines
from tests.clients.gems import program_in_readme
from tests.clients.netcode_vectors import check_vectors
from tests.integration.client_drivers import HERE, InJavaScript, javascript
from tests.integration.client_languages import START_S, check_inputs, play
from tests.integration.client_story import GROUPS
from tests.support.cluster import Cluster, new_cluster, wait_for
from tests.support.input_scenarios import MALFORMED_UPDATES
from tests.support.room_scenarios import Played

COMPILER = shutil.which("g++")
FLAGS = ("-std=c++17", "-fno-exceptions", "-fno-rtti", "-Wall", "-Wextra", "-Werror")
CHECKS = ("-D_GLIBCXX_ASSERTIONS", "-fsanitize=undefined", "-fsanitize-undefined-trap-on-error")
"""Compiler flags that make undefined behaviour abort the program."""
LIBRARY = Path(__file__).parents[2] / "clients/cpp"
DRIVER = Path(__file__).with_name("cpp") / "driver.cpp"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(COMPILER is None, reason="no g++ in PATH"),
]


BAD_FRAMES = {
    "no JSON": b"\x81\x01{",
    "no map": b"\x81\x02[]",
    "no name": b'\x81\x09{"msg":1}',
    "not UTF-8": b'\x81\x0b{"msg":"\xff"}',
    "too deep": b"\x81\x7e\xff\xff" + b"[" * 65_535,
    "too long": b"\x81\x7f" + b"\xff" * 8,
    "a reserved bit": b"\xf1\x00",
    "an unknown kind": b"\x83\x00",
    "masked": b"\x81\x80\x00\x00\x00\x00",
    "the rest of nothing": b"\x80\x00",
    "a long ping": b"\x89\x7e\x00\x7e" + b" " * 126,
}
BAD_REPLIES: list[dict[str, Any]] = [{"status": "good"}, {"status": 1}, {"status": 1, "error": 7}]
ODD: list[Any] = [None, -1, 1e300, "", [], [[]], [[[]]], [["a"]], [[["a"], -9, 1e300, 5]], {"a": {"b": [1]}}]
"""Values for event fields of the wrong type."""
EVENTS = (
    "room.shared",
    "room.message",
    "room.state",
    "room.gap",
    "room.anew",
    "session.gap",
    "session.shared",
    "session.state",
)
FIELDS = ("set", "gone", "splice", "changes", "seq", "t", "from", "to", "n")


def compiled(source: Path, program: Path, *flags: str) -> Path:
    assert COMPILER is not None
    subprocess.run([COMPILER, *FLAGS, *flags, "-pthread", f"-I{LIBRARY}", source, "-o", program], check=True)
    return program


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> str:
    return str(compiled(DRIVER, tmp_path_factory.mktemp("cpp") / "driver", *CHECKS))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node with two gateways, one of which can be killed, and with the game of the README."""
    game = tmp_path_factory.mktemp("game") / "park"
    scaffold(Game(name="park", gateway_port=9000), game, "plain")
    plugins = [HERE / "counter", game / "plugin"]
    with new_cluster(nodes=1, gateways=2, groups=GROUPS, plugins=plugins) as made:
        made.up()
        wait_for("a call to be carried out", made.serves)
        yield made
        assert made.down() == 0


def test_scenarios(cluster: Cluster, driver: str) -> None:
    play(cluster, [driver], "cpp-")


def test_inputs_and_compact_updates(driver: str) -> None:
    check_inputs([driver])


def test_a_throwing_callback_and_blocked_storage(tmp_path: Path) -> None:
    program = compiled(DRIVER.with_name("mishaps.cpp"), tmp_path / "mishaps", "-fexceptions")
    assert subprocess.check_output([program], text=True).split() == ["warned", "threw", "threw", "ended"]


def test_slow_lines(tmp_path: Path) -> None:
    program = compiled(DRIVER.with_name("slow_line.cpp"), tmp_path / "slow_line")
    for scenario in slow_lines.SCENARIOS:
        slow_lines.play(scenario, [str(program)])


def test_netcode_vectors(driver: str) -> None:
    check_vectors([driver, "vectors"], unsupported=["update"])


def test_malformed_frames_cause_a_reconnect_without_losing_the_call(driver: str) -> None:
    played = Played()

    async def spoil(bad: bytes | dict[str, Any]) -> None:
        """Reply to a call with this data. The client must resend it on a new connection, with the same id."""
        asked = await played.asked.get()
        assert played.socket is not None
        if isinstance(bad, bytes):
            played.socket.transport.write(bad)
        else:
            await played.say({"msg": asked["msg"], "id": asked["id"], **bad})
        await played.resumed.get()
        assert await played.asked.get() == asked
        await played.say({"msg": asked["msg"], "id": asked["id"], "status": 0})

    async def story(steps: InJavaScript, port: int) -> None:
        updates = [Frame(Opcode.BINARY, update).serialize(mask=False) for update in MALFORMED_UPDATES]
        for bad in [*BAD_FRAMES.values(), *updates, *BAD_REPLIES]:
            await steps.do({"do": "open", "as": "a", "user": "ann", "gateways": [f"127.0.0.1:{port}"]})
            await steps.do({"do": "watch", "as": "a", "room": "r", "field": "a"})
            for odd in ODD:
                fields = {"room": "r", "all": odd is None, **dict.fromkeys(FIELDS, odd)}
                await played.say(*({"msg": msg, **fields} for msg in EVENTS))
            call = asyncio.create_task(steps.do({"do": "call", "as": "a", "method": "game.buy"}))
            await spoil(bad)
            assert await call == {"ok": {}}, bad
            await steps.do({"do": "close", "as": "a"})

    async def run() -> None:
        protocols = [Subprotocol("connserver.v1.json")]
        async with (
            javascript() as steps,
            serve(played.handle, "127.0.0.1", 0, subprotocols=protocols) as server,
        ):
            process = await asyncio.create_subprocess_exec(driver, steps.url)
            try:
                await story(steps, server.sockets[0].getsockname()[1])
            finally:
                process.kill()
                await process.wait()

    asyncio.run(asyncio.wait_for(run(), START_S))


def test_the_players_of_the_readmes_see_each_other(cluster: Cluster, tmp_path: Path) -> None:
    """One in C++, and one in Python."""
    source, script = tmp_path / "player.cpp", tmp_path / "player.py"
    source.write_text(program_in_readme(LIBRARY / "README.md", "cpp", cluster))
    script.write_text(program_in_readme(LIBRARY.with_name("python") / "README.md", "python", cluster))
    in_cpp = ("stdbuf", "--output=L", compiled(source, tmp_path / "player"), "ann")
    in_python = (sys.executable, script, "bob")

    both = asyncio.Barrier(2)

    async def sees(command: tuple[str | Path, ...], line: str) -> None:
        player = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        assert player.stdout is not None
        try:
            while (await player.stdout.readline()).decode() != line:
                assert not player.stdout.at_eof()
            await both.wait()
        finally:
            player.kill()
            await player.wait()

    async def story() -> None:
        async with asyncio.timeout(START_S), asyncio.TaskGroup() as group:
            group.create_task(sees(in_cpp, 'bob: {"x":50,"y":20}\n'))
            group.create_task(sees(in_python, "ann {'x': 50.0, 'y': 20.0}\n"))

    asyncio.run(story())
