"""The API reference is current, it has an example for every public name, and the examples work."""

from __future__ import annotations

import ast
import asyncio
import hmac
import importlib.util
import inspect
import json
import runpy
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from textwrap import dedent
from typing import Any, get_origin, get_type_hints

import pytest

import connserver.client as clients
from connserver import Object, Plugin, Ref
from connserver.client import Client, ClientError, Loss, shell
from connserver.parts import RankedMatch
from connserver.testing import TestWorld
from tests.support import fake_gateway
from tests.support.tracing import tracing

ROOT = Path(__file__).parents[2]
GENERATOR = runpy.run_path(str(ROOT / "scripts" / "generate" / "api-reference"))
TYPE_ALIASES = ("connserver.model", "connserver.plugin.context")
"""Modules from which the reference documents only type aliases, which need no example."""
ENTRIES = {
    (section.module, definition.name): [definition, *GENERATOR["members_of"](definition).values()]
    for page in GENERATOR["PAGES"]
    for section in page.sections
    if section.module not in TYPE_ALIASES
    for definition in GENERATOR["definitions_in"](section)
}
"""Each documented name, with its definition and those of its members."""
PROVIDER_NAMES = {
    (section.module, name)
    for page in GENERATOR["PAGES"]
    if page.title == "Provider API"
    for section in page.sections
    for name in section.names.split()
}
"""These work only together with a part, so the guides can have their examples."""
IMPORTS = """\
from typing import Any
from connserver import *
from connserver.parts import *
plugin = Plugin("example", "1.0")
"""
ARGUMENTS = {str: "lamp", int: 20, bytes: b"lamp", dict[str, int]: {"lamp": 20}}
"""What clients send to the methods of examples, by type."""


@pytest.mark.parametrize("page", GENERATOR["PAGES"], ids=lambda page: page.path)
def test_the_reference_matches_the_docstrings(page: Any) -> None:
    if (ROOT / page.path).read_text(encoding="utf-8") != GENERATOR["render"](page):
        pytest.fail(f"{page.path} is out of date; run scripts/generate/api-reference and commit the result")


def test_every_public_name_is_in_the_reference() -> None:
    modules = (
        "connserver",
        "connserver.plugin",
        "connserver.parts",
        "connserver.world",
        "connserver.testing",
        "connserver.client",
    )
    public = {
        id(getattr(import_module(module), name))
        for module in modules
        for name in import_module(module).__all__
    }
    public |= {id(getattr(import_module(module), name)) for module, name in PROVIDER_NAMES}
    assert {id(getattr(import_module(module), name)) for module, name in ENTRIES} == public
    assert len(ENTRIES) == len(public), "a name is listed twice"


@pytest.mark.parametrize(("module", "name"), ENTRIES, ids=lambda part: part)
def test_the_examples_of_a_name_work(
    module: str,
    name: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    value = getattr(import_module(module), name)
    docstrings = [f"{definition.docstring}\n" for definition in ENTRIES[module, name]]
    examples = [example for docstring in docstrings for example in GENERATOR["EXAMPLE"].findall(docstring)]
    assert examples or (module, name) in PROVIDER_NAMES, f"the docstring of {name} needs an `Example:`"
    for example in map(dedent, examples):
        if module == "connserver.testing":
            monkeypatch.chdir(ROOT)
            world = TestWorld(["plugins/world", "plugins/chat"], open_rooms=True)
            exec(example, {"TestWorld": TestWorld, "world": world, "ann": world.login("ann")})
            world.check()
        elif "await " in example or "async " in example or module == "connserver.client":
            asyncio.run(run_client(example, value, monkeypatch))
            assert capsys.readouterr().out, "the example did not come to its `print`"
        else:
            run_plugin(example, tmp_path / "example.py", monkeypatch)


# --- plugins ---


def run_plugin(example: str, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Load a plugin, and let a client use it; every function must run, and none fail."""
    file.write_text(IMPORTS + example)
    spec = importlib.util.spec_from_file_location("example", file)
    assert spec is not None and spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "example", module)
    called = set()

    def note(frame: Any, event: str, _: object) -> None:
        if frame.f_code.co_filename == spec.origin:
            called.add(frame.f_code.co_name)

    with tracing(note):
        spec.loader.exec_module(module)
        use(module.plugin, until_s=9 * 86_400 if "Schedule(" in example else 6)
    functions = {node.name for node in ast.walk(ast.parse(example)) if isinstance(node, ast.FunctionDef)}
    assert functions <= called


def use(plugin: Plugin, until_s: float) -> None:
    """Call all methods of a plugin, join all its rooms, and wait for its timers."""
    if "password" in {
        name for login in plugin.logins for name in inspect.signature(login.function).parameters
    }:
        TestWorld([plugin]).login("ann", password="secret")
        return
    world = TestWorld([plugin], check_logins=False, secrets={"NEWS_SECRET": "sesame"}, open_rooms=True)
    ann = world.login("ann", roles={role for method in plugin.methods for role in method.roles})
    bob = world.login("bob", apart_from=ann)
    ann.join("lobby")
    for method in plugin.methods:
        reply = ann.call(method.name, **arguments(method.function, bob.oid))
        assert reply["status"] == 0 or reply["error"] in ("refused", "not_found"), reply
    for room in (one for one in plugin.rooms if one.open or issubclass(one.cls, RankedMatch)):
        joined = ann.join(room.name) if room.open else find_ranked_match(world)
        for declared, function in room.methods:
            reply = ann.call(declared.name, room=joined, **arguments(function, bob.oid, given=3))
            assert reply["status"] == 0 or reply["error"] == "refused", reply
    for name, declared in world._cluster.plugins.worlds.items():
        view = ann.world(name)
        view.steer(0, 0)
        for method_name in declared.methods:
            if not method_name.startswith("avatar."):
                assert view.call(method_name)["status"] == 0
    for http in plugin.http_routes:
        body = b'{"text": "hi"}'
        headers = {"X-Signature": hmac.new(b"sesame", body, "sha256").hexdigest()}
        assert world.http(http.method, http.path, body=body, headers=headers).status < 300
    ann.call("room.send", room="lobby", text="42")
    world.advance(until_s)
    world.check()


def find_ranked_match(world: TestWorld) -> str:
    """Let four players search, and return the room of ann."""
    players = [world.login(name) for name in ("ann", "bob", "cy", "dee")]
    world.advance(1)  # for the rate limit
    for player in players:
        player.call("ranked.search")
    world.advance(2)
    return str(players[0].call("ranked.status")["room"])


def takes_id(hint: Any) -> bool:
    return get_origin(hint) is Ref or (isinstance(hint, type) and issubclass(hint, Object))


def arguments(function: Callable[..., Any], user: str, given: int = 2) -> dict[str, Any]:
    """What a client sends to a method: its arguments without a default, after the `given` first ones."""
    parameters = [*inspect.signature(function).parameters.values()][given:]
    hints = get_type_hints(function)
    return {
        one.name: user if takes_id(hints[one.name]) else ARGUMENTS[hints[one.name]]
        for one in parameters
        if one.default is one.empty and one.kind is not one.VAR_KEYWORD
    }


# --- clients ---

WORLD_VECTORS = json.loads((ROOT / "tests/clients/world_vectors.json").read_text())
WORLD_FRAME = WORLD_VECTORS["worlds"][0]["steps"][0]["receive"]


class Gateway(fake_gateway.Gateway):
    """Sends each message for a room back, and then closes the room. "realm" is a world."""

    def send(self, message: Any) -> None:
        if isinstance(message, list):
            return
        super().send(message)
        if message["msg"] == "room.join" and message["room"] == "realm":
            self.say(WORLD_FRAME)
        if message["msg"] == "room.send":
            event = {**message, "msg": "room.message", "seq": 4, "from": "ann"}
            left = {"msg": "room.left", "room": message["room"], "reason": "closed"}
            for answer in (event, left):
                asyncio.get_running_loop().call_soon(self.say, answer)


async def run_client(example: str, subject: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a part of a client's program, in which everything happens that an example can be about."""
    monkeypatch.setattr(shell, "open_transport", lambda *given: Gateway().open(*given))
    async with asyncio.timeout(fake_gateway.PATIENCE_S), Client("gateway:9000", user="ann") as me:
        room = await me.join("lobby")
        room._change({"set": {"pawns": {"bob": 1}}})
        for event in (
            clients.RoomMessage("lobby", 4, "bob", {"text": "hi"}),
            clients.RoomGap("lobby", 5, 6, Loss.OVERFLOW),
            clients.RoomChange("lobby", 1.0, (clients.Change("bob", "mood", "happy"),)),
            clients.RoomLost("lobby", ClientError("not_found", "there is no such room")),
            clients.RoomLeft("lobby", "closed"),
        ):
            room.stream.put(event)
        room.stream.end(None)
        for direct in (
            clients.DirectEvent("shop.sold", 1, {}),
            clients.EventsLost(2, 3, Loss.GONE),
            clients.LoggedInAgain(),
        ):
            me.events().put(direct)
        me.events().end(None)
        if isinstance(subject, type) and issubclass(subject, Exception):
            monkeypatch.setattr(
                Client, "open" if subject is clients.Unreachable else "call", failing(subject)
            )
        names = {**{name: getattr(clients, name) for name in clients.__all__}, "me": me, "room": room}
        code = compile(example, "example", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        if (running := eval(code, names)) is not None:
            await running
        if "game" in names:  # a SyncClient, which has a thread
            names["game"].close()


def failing(cls: type[Exception]) -> Callable[..., Any]:
    """A method that raises this exception."""

    async def fail(*given: object, **named: object) -> None:
        raise ClientError("unavailable", "because") if cls is ClientError else cls("because")

    return fail
