"""The C# library for Unity, compiled and run by Mono: all scenarios and the sample. Unity itself cannot run
here."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import os
import re
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import mean
from typing import Any

import msgpack
import pytest
from websockets.asyncio.server import ServerConnection, serve
from websockets.http11 import Request, Response
from websockets.typing import Subprotocol

from tests.clients import slow_lines, world_scenarios
from tests.clients.gems import addresses, cluster_with_gems, meet, program_in_readme, said_in_lobby
from tests.clients.mono import compiled, needs_mono
from tests.clients.netcode_vectors import check_vectors
from tests.integration.client_drivers import javascript
from tests.integration.client_languages import START_S, check_inputs, play
from tests.suites import NOT_APPLICABLE
from tests.support.cluster import Cluster
from tests.support.input_scenarios import MALFORMED_UPDATES
from tests.support.room_scenarios import Played

NODE = shutil.which("node")
WRONG: list[str | bytes] = [
    "", "+", "=", "{", "[1]", "no JSON", '{"msg":"a"} {', '{"msg":"\\u12"}', '{"msg":"a","n":1e999}',
    "[" * 100_000, '{"msg":' * 100_000, '{"msg":5}', "{}",
    '{"msg":"room.shared","room":5}',
    '{"msg":"room.shared","room":"r","set":5,"gone":5,"splice":5,"t":"x"}',
    '{"msg":"room.shared","room":"r","gone":[5]}',
    '{"msg":"room.shared","room":"r","gone":[[]]}',
    '{"msg":"room.shared","room":"r","gone":[null]}',
    '{"msg":"room.shared","room":"r","splice":[[["list"],5,-1,[]]]}',
    '{"msg":"room.shared","room":"r","splice":[[["list"],0,0,5]]}',
    '{"msg":"room.state","room":"q","changes":[5]}',
    '{"msg":"room.state","room":"q","changes":[{"key":5,"from":null,"value":[]}]}',
    '{"msg":"room.message","room":"r","seq":"x","from":5}',
    '{"msg":"room.left","room":"q","reason":5}',
    '{"msg":"session.gap","from":"x","to":{}}',
    '{"msg":"hello","status":0,"keepalive_ms":"x","limits":5}',
    '{"msg":"login","status":0,"resume":5}',
    *MALFORMED_UPDATES,
]  # fmt: skip
"""Malformed messages, which a real gateway never sends."""

pytestmark = pytest.mark.integration

MONO_LIBRARIES = [
    *("mscorlib", "System", "System.Core", "System.Configuration", "System.Numerics", "System.Security"),
    *("System.Xml", "Mono.Security"),
]
"""The Mono assemblies that the driver depends on, directly or indirectly."""

HERE = Path(__file__).parent / "unity"
PACKAGE = Path(__file__).parents[2] / "clients" / "unity"
LIBRARY = PACKAGE / "Runtime"
SAMPLE = PACKAGE / "Samples~" / "Gems" / "Gems.cs"


def compiled_ahead(command: list[str]) -> list[str]:
    """Compile a program and Mono's libraries ahead of time; return the command that runs it without a JIT."""
    mono, program = Path(command[0]), Path(command[-1])
    for name in MONO_LIBRARIES:
        shutil.copy(mono.resolve().parents[1] / "lib" / "mono" / "4.5" / f"{name}.dll", program.parent)
    command = ["env", f"MONO_PATH={program.parent}", str(mono)]
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        files = [*program.parent.glob("*.dll"), program]
        list(pool.map(lambda file: run_quietly([*command, "--aot=full,nodebug", str(file)]), files))
    return [*command, "--full-aot", str(program)]


def run_quietly(command: list[str]) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_with_gems(tmp_path_factory.mktemp("games")) as made:
        yield made


@pytest.fixture(scope="module")
def driver(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return compiled(tmp_path_factory.mktemp("driver") / "driver.exe", LIBRARY, HERE)


@pytest.fixture(scope="module")
def netcode(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return compiled(tmp_path_factory.mktemp("netcode") / "netcode.exe", LIBRARY, HERE / "netcode")


@needs_mono
def test_scenarios(cluster: Cluster, driver: list[str]) -> None:
    """If `ld` is available, this runs fully AOT-compiled, as on iOS and consoles."""
    play(cluster, compiled_ahead(driver) if shutil.which("ld") else driver, "unity-")


@needs_mono
def test_inputs_and_compact_updates(driver: list[str]) -> None:
    check_inputs(driver)


@needs_mono
def test_netcode_vectors(netcode: list[str]) -> None:
    check_vectors([*netcode, "vectors"])


@needs_mono
def test_new_keys_of_a_shared_map_go_to_its_end(tmp_path: Path) -> None:
    assert subprocess.check_output(compiled(tmp_path / "order.exe", LIBRARY, HERE / "order")) == b"bcad"


def printed(command: list[str], check: str, given: str = "") -> list[Any]:
    """The results of a check in netcode/Program.cs."""
    done = subprocess.run([*command, check], input=given, stdout=subprocess.PIPE, text=True, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]


@needs_mono
def test_frames_without_messages_allocate_nothing(netcode: list[str]) -> None:
    """Four ships move, one of them is predicted, and shots appear and disappear."""
    lines = []
    for tick in range(1, 101):
        names = {0: "match:a", 1: "ships", 2: "shots", 3: "x", 4: "y", 5: "heading", 6: "trail", 7: "name"}
        names |= {8: "ann", 9: "bob", 10: "cy", 11: "di", 100 + tick: f"shot{tick}"}
        moving = {3: tick * 1.25, 4: tick / 3, 5: tick * 7 % 360}
        ships = dict.fromkeys(range(8, 12), {**moving, 6: [0.5, 1.5], 7: "A"} if tick == 1 else moving)
        changes = {1: ships, 2: {100 + tick: {3: 0.5, 4: 1.5}}}
        gone = [[2, 100 + tick - 2]] if tick > 2 else []
        new_names = names if tick == 1 else {100 + tick: names[100 + tick]}
        update = [1, 5_000_000 + tick * 50, changes, gone, new_names, max(0, tick - 3)]
        lines.append(base64.b64encode(msgpack.packb(update, use_single_float=True)).decode())
    (frames,) = printed(netcode, "allocations", "\n".join(lines))
    assert (frames["ships"], frames["ack"]) == (4, 97) and frames["shots_drawn"] > 500
    assert len(frames["quiet"]) > 150 and set(frames["quiet"]) == {0}
    assert mean(frames["inputs"]) < 1500 and mean(frames["updates"]) < 3500


@needs_mono
def test_world_scenarios(netcode: list[str]) -> None:
    given = json.dumps({"scenarios": [*world_scenarios.SCENARIOS.values()]})
    world_scenarios.check_results(printed(netcode, "worlds", given))


@needs_mono
@pytest.mark.parametrize("scenario", slow_lines.SCENARIOS)
def test_slow_lines(netcode: list[str], scenario: slow_lines.Scenario) -> None:
    slow_lines.play(scenario, [*netcode, "slow_line"])


@needs_mono
def test_slide_vectors(netcode: list[str]) -> None:
    world_scenarios.check_slides(printed(netcode, "slide", world_scenarios.SLIDE_VECTORS.read_text()))


@needs_mono
def test_drawing_a_world_allocates_nothing(netcode: list[str]) -> None:
    (frames,) = printed(netcode, "world_allocations", json.dumps({"steps": world_scenarios.CROWD}))
    assert frames["entities"] == 51 and frames["walked"] == pytest.approx(4, abs=0.01)
    assert len(frames["quiet"]) > 80 and set(frames["quiet"]) == {0}


@needs_mono
def test_a_result_of_smooth_can_be_kept(netcode: list[str]) -> None:
    assert printed(netcode, "kept") == [[{"ann": {"x": 0}}, {"ann": {"x": 10}}]]


@needs_mono
def test_a_change_without_a_timestamp_keeps_the_time(netcode: list[str]) -> None:
    assert printed(netcode, "time") == [5000.5]


@needs_mono
def test_the_clock_is_sampled_only_while_it_is_read(netcode: list[str]) -> None:
    assert printed(netcode, "clock") == [0, 5001, ["time", 9000.0625, 0.125, 1]]


@needs_mono
def test_subscriptions_are_independent(netcode: list[str]) -> None:
    assert printed(netcode, "subscriptions") == [["second 1", "b was 1"]]


@needs_mono
def test_volatile_values_do_not_replace_shared_fields(netcode: list[str]) -> None:
    ships = {"ships": {"ann": {"x": 0}}}
    assert printed(netcode, "volatile") == [{**ships, "aim": {"bob": 1}}, {**ships, "aim": {}}]


@needs_mono
def test_api_misuse_throws_and_keeps_the_connection(netcode: list[str]) -> None:
    assert printed(netcode, "mistakes") == [
        'Predict("ships") needs the options Method and Step',
        "input move exceeds the limit of 4096 bytes; use Call instead",
        "NaN cannot be sent",
        1,
        "a bug in Step",
        "Ready",
        "the frame goes on",
        "a bug in a handler",
    ]


@needs_mono
@pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl in PATH")
def test_handshake_checks_the_certificate_and_the_response(netcode: list[str], tmp_path: Path) -> None:
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    create = "openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=localhost"
    run_quietly([*create.split(), "-keyout", str(key), "-out", str(certificate)])
    name = subprocess.check_output(["openssl", "x509", "-noout", "-hash", "-in", certificate], text=True)
    trusted = tmp_path / ".mono" / "new-certs" / "Trust"
    trusted.mkdir(parents=True)
    shutil.copy(certificate, trusted / f"{name.strip()}.0")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)

    def refuse(socket: ServerConnection, request: Request) -> Response | None:
        return socket.respond(403, "") if request.path == "/closed" else None

    async def greet(socket: ServerConnection) -> None:
        assert socket.request is not None
        await socket.send(socket.request.headers["Host"] + socket.request.path)

    async def connect(settings: Path, *addresses: str) -> list[Any]:
        command = ["env", f"XDG_CONFIG_HOME={settings}", *netcode]
        return await asyncio.to_thread(printed, command, "connect", "\n".join(addresses))

    async def story() -> None:
        async with serve(greet, "127.0.0.1", 0, ssl=tls, process_request=refuse) as server:
            port = server.sockets[0].getsockname()[1]
            host = f"localhost:{port}"
            addresses = (f"wss://{host}/game/?a=1", f"wss://{host}/closed", f"wss://127.0.0.1:{port}/")
            greeting, refusal, wrong_name = await connect(tmp_path, *addresses)
            assert greeting == f"{host}/game/?a=1"
            assert refusal == "the server refused the WebSocket: HTTP/1.1 403 Forbidden"
            (untrusted,) = await connect(tmp_path / "empty", f"wss://{host}/")
            assert "CERTIFICATE_VERIFY_FAILED" in wrong_name and "CERTIFICATE_VERIFY_FAILED" in untrusted

    asyncio.run(story())


@needs_mono
def test_malformed_messages(driver: list[str]) -> None:
    """The client ignores them or connects again. An exception in `Update` would end the driver."""

    async def story() -> None:
        played = Played()
        async with serve(played.handle, "127.0.0.1", 0) as server, javascript() as control:
            address = f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
            with subprocess.Popen([*driver, control.url]) as process:
                try:
                    for wrong in WRONG:
                        await control.do({"do": "open", "as": "a", "gateways": [address], "options": {}})
                        await played.say(
                            {"msg": "room.shared", "room": "r", "all": True, "set": {"list": [1]}}
                        )
                        await control.do({"do": "watch", "as": "a", "room": "r", "field": "list"})
                        assert played.socket is not None
                        await played.socket.send(wrong)
                        assert await control.do({"do": "call", "as": "a", "method": "ping"}) == {"ok": {}}, (
                            wrong
                        )
                        await control.do({"do": "close", "as": "a"})
                    await control.do({"do": "open", "as": "a", "gateways": [address], "options": {}})
                    call = asyncio.create_task(control.do({"do": "call", "as": "a", "method": "shop.buy"}))
                    asked = await played.asked.get()
                    await played.say({"msg": "shop.buy", "id": asked["id"], "status": "x", "error": 5})
                    assert (await call)["error"]["kind"] == "CallError"
                finally:
                    process.kill()

    asyncio.run(asyncio.wait_for(story(), START_S))


@contextlib.contextmanager
def playing(script: Path, cluster: Cluster, program: Path) -> Iterator[None]:
    """Run a script against a minimal stub of Unity."""
    sources = (LIBRARY, script, HERE / "sample", HERE / "Frames.cs")
    command = compiled(program, *sources, define="ENABLE_LEGACY_INPUT_MANAGER,UNITY_5_3_OR_NEWER")
    with subprocess.Popen([*command, script.stem, *addresses(cluster)]) as process:
        try:
            yield
        finally:
            process.kill()


@needs_mono
def test_sample(cluster: Cluster, tmp_path: Path) -> None:
    with playing(SAMPLE, cluster, tmp_path / "sample.exe"):
        assert re.fullmatch(r"Unity \d+", asyncio.run(meet(cluster)))


@needs_mono
def test_readme(cluster: Cluster, tmp_path: Path) -> None:
    script = tmp_path / "Lobby.cs"
    script.write_text(program_in_readme(PACKAGE / "README.md", "csharp", cluster))
    with playing(script, cluster, tmp_path / "readme.exe"):
        assert asyncio.run(said_in_lobby(cluster)) == "Hello from Unity!"


@pytest.mark.parametrize("runtime", [pytest.param("mono", marks=needs_mono), "dotnet"])
def test_the_recipe_without_unity(cluster: Cluster, tmp_path: Path, runtime: str) -> None:
    if shutil.which(runtime) is None:
        pytest.skip(f"{NOT_APPLICABLE}the .NET SDK is optional, because Debian has no package for it")
    recipe = tmp_path / "recipe.md"
    recipe.write_text((PACKAGE / "README.md").read_text().split("## Without Unity")[1])
    blocks = dict(re.findall(r"```(\w+)\n(.*?)```", recipe.read_text(), re.DOTALL))
    (tmp_path / "Bot.cs").write_text(program_in_readme(recipe, "cs", cluster))
    (tmp_path / "Bot.csproj").write_text(blocks["xml"])
    shutil.copytree(PACKAGE, tmp_path / "clients/unity")
    commands = {"mono": ["sh", "-ec", blocks["sh"]], "dotnet": ["dotnet", "run", "--disable-build-servers"]}
    quiet = {"DOTNET_NOLOGO": "1", "DOTNET_CLI_TELEMETRY_OPTOUT": "1"}
    done = subprocess.run(
        commands[runtime], cwd=tmp_path, env=os.environ | quiet, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (0, "robot has greeted the lobby\n"), done.stdout + done.stderr


@needs_mono
def test_web_build_compiles(tmp_path: Path) -> None:
    engine = HERE / "sample" / "UnityEngine.cs"
    compiled(tmp_path / "web.dll", LIBRARY, engine, define="UNITY_WEBGL,UNITY_5_3_OR_NEWER")


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_web_builds_keep_a_guest_across_uploads() -> None:
    subprocess.run(["node", HERE / "page_storage.js", LIBRARY / "Plugins/WebGL/ConnServer.jslib"], check=True)


@pytest.mark.skipif(NODE is None, reason="no node in PATH")
def test_socket_of_web_builds() -> None:
    """In Node, since only Unity makes web builds."""
    assert NODE is not None
    came = []

    async def gateway(socket: ServerConnection) -> None:
        for frame in ("Grüße", b"\x93\x00\xff"):
            await socket.send(frame)
            came.append(await socket.recv())
        await socket.send("last")
        await socket.close(1012, "bye")

    async def run(address: str) -> object:
        script, library = HERE / "page_socket.js", LIBRARY / "Plugins" / "WebGL" / "ConnServer.jslib"
        command = [NODE, "--experimental-websocket", str(script), str(library), address]
        process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        return json.loads((await process.communicate())[0])

    async def story() -> None:
        async with serve(gateway, "127.0.0.1", 0, subprotocols=[Subprotocol("connserver.v1.json")]) as server:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            ended = {"wasOpen": True, "arrived": 3, "code": 1012, "reason": "bye"}
            assert await run(address) == ended
            assert came == ["Grüße".encode().hex(), "9300ff"]
        assert await run(address) == {"wasOpen": False, "arrived": 0, "code": 1006, "reason": "no connection"}

    asyncio.run(asyncio.wait_for(story(), START_S))


def test_each_file_has_a_guid() -> None:
    """Unity ignores files of a package without one, and cannot write them there."""
    metas = {path: path.read_text() for path in PACKAGE.rglob("*.meta")}
    assert {path.with_suffix("") for path in metas} == {
        path for path in PACKAGE.rglob("*") if path.suffix != ".meta" and not path.name.endswith("~")
    }
    guids = {re.findall(r"^guid: ([0-9a-f]{32})$", text, re.MULTILINE)[0] for text in metas.values()}
    assert len(guids) == len(metas)
