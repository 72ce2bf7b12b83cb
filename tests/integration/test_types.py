"""`cs-cluster types`: mypy, tsc and the C# compiler flag exactly the incorrect lines of a program."""

from __future__ import annotations

import re
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner

from connserver.cli import group
from connserver.client import Client, Room, SyncClient, SyncRoom, SyncWorld, World
from connserver.devtools.game_types.csharp import write_csharp
from connserver.devtools.game_types.description import read_game
from connserver.devtools.game_types.gdscript import write_gdscript
from connserver.devtools.game_types.python import write_python
from connserver.devtools.game_types.typescript import write_typescript
from connserver.devtools.scaffold import CLIENT_FILES, Game, scaffold
from connserver.testing import TestWorld
from tests.integration import npm
from tests.integration.client_drivers import HERE, LIBRARY
from tests.support.typing_checks import mypy

pytestmark = pytest.mark.integration

ROOT = Path(__file__).resolve().parents[2]
MCS = shutil.which("mcs")

PYTHON = """\
from game_types import ClanPromoteResult, Client, Color, Match, Rank, Rights, SyncClient, SyncMatch

async def play(me: Client) -> None:
    match: Match = await me.join("match", mode="duel", color="blue")
    x: float = match.shared["pawns"]["ann"]["x"]
    match.shared["pawns"]["ann"]["z"]  # wrong
    match.shared["seed"]  # wrong
    await match.call("match.steer", dx=1, dy=0)
    await match.call("match.steer", dx="1", dy=0)  # wrong
    await match.call("match.ster", dx=1, dy=0)  # wrong
    number: int = match.input("match.steer", dx=1, dy=0)
    match.input("match.steer", dx="1", dy=0)  # wrong
    match.input("match.buy", dx=1, dy=0)  # wrong
    await me.join("match", mode="solo")  # wrong
    turn: int = (await me.join("turn-based")).shared["turn"]
    await (await me.join("turn-based")).call("match.buy", item="hat")
    listeners: int = (await me.call("chat.say", text="hi"))["listeners"]
    count: int = (await me.call("chat.count"))["result"]
    count = me.shared["coins"]
    named: ClanPromoteResult = await me.call("clan.promote", rank=2, color="default", rights=3)
    named = await me.call("clan.promote", rank=Rank.LEADER, color=Color.DEFAULT, rights=Rights.KICK)
    Rank.KING  # wrong
    count = me.game_state("live").shared["factor"]
    me.game_state("live").shared["secret"]  # wrong
    await me.call("chat.say")  # wrong
    await (await me.join("lobby", history=3)).send(text="hi")
    realm = await me.world("realm", chunks=False)
    count = realm.me.fields["gold"] + realm.of_kind("cave-troll")[0].fields["hp"]
    count = realm.state["wave"]
    realm.state["plan"]  # wrong
    realm.of_kind("hero")[0].fields["gold"]  # wrong
    count = realm.input("realm.hit", target="a") + (await realm.call("realm.sell", item="hat"))["result"]
    realm.input("realm.sell", target="a")  # wrong

with SyncClient("127.0.0.1:9000", game_loop=True) as game:
    duel: SyncMatch = game.join("match", mode="duel")
    duel.shared["pawns"]["ann"]["x"].hex()
    duel.shared["seed"]  # wrong
    duel.call("room.who", limit=1)
    duel.call("match.steer", dx=1, dy=0)
    duel.start_call("match.ster", dx=1, dy=0)  # wrong
    duel.input("match.steer", dx="1", dy=0)  # wrong
    game.start_join("turn-based").then(lambda room: room.shared["turn"] + 1)
    game.start_join("match", mode="solo")  # wrong
    game.join("lobby", history=3).call("room.send", text="hi")
    total: int = game.call("chat.count")["result"] + game.shared["coins"] + game.game_state("live")["factor"]
    game.start_call("chat.say", text="hi").then(lambda reply: reply["listeners"] + 1)
    game.call("chat.say")  # wrong
    game.game_state("live")["secret"]  # wrong
    land = game.world("realm", chunks=False)
    total = land.me.fields["gold"] + land.of_kind("cave-troll")[0].fields["hp"] + land.state["wave"]
    land.of_kind("hero")[0].fields["gold"]  # wrong
    game.start_world("realm").then(lambda world: world.call("realm.sell", item="hat")["result"] + 1)
"""

TYPESCRIPT = """\
import { Client } from "./connserver.min.js";
import type { Client as Plain, Room, Fields } from "./connserver.js";
import type { ClanPromoteResult, Game, Rank as RankType } from "./game.js";
import { Color, Rank, Rights } from "./values.js";

const me = await Client.open<Game>("127.0.0.1:9000", { user: "ann" });
const match = await me.join("match", { mode: "duel", color: "blue" });
const x: number = match.shared.pawns[match.key].x + match.smooth("pawns").ann.y;
match.shared.pawns.ann.z;  // wrong
match.shared.seed;  // wrong
match.on("pawns", ({ key, value, old }) => { const at: number = value?.x ?? old!.x; key.trim(); });
match.on("ends", ({ value }) => value!.toFixed());
match.on("pans", () => 0);  // wrong
const live = new Client<Omit<Game, "states"> & { states: { live: { price: number } } }>("", { build: 7 });
live.gameState("live").on("price", ({ value }) => value!.toFixed());
live.gameState("life");  // wrong
new Client("", { onturnedaway: ({ code }) => code.trim() }).gameState("any").shared.thing;
new Client("", { onwaiting: place => place.toFixed() });
await match.call("match.steer", { dx: 1, dy: 0 });
await match.call("match.steer", { dx: "1", dy: 0 });  // wrong
await match.call("match.ster", { dx: 1, dy: 0 });  // wrong
match.input("match.steer", { dx: 1, dy: 0 }) + match.ack + match.renderTime + me.now() + me.rtt;
match.input("match.steer", { dx: "1", dy: 0 });  // wrong
match.input("match.buy", { item: "hat" });  // wrong
const own = match.predict("pawns", { method: "match.steer", step(pawn, { dx }) { pawn.x += dx; } });
own.update()?.y.toFixed();
match.predict("pawns", { method: "match.steer", step(pawn, { dx }) { pawn.z += dx; } });  // wrong
match.predict("pawns", { method: "match.steer", step() {}, read: () => ({ dx: 1 }) });  // wrong
await me.join("match", { mode: "solo" });  // wrong
(await me.join("turn-based")).shared.turn.toFixed();
await (await me.join("turn-based")).call("match.buy", { item: "hat" });
(await me.join("match:friends", {})).shared.ends.toFixed();
(await me.call("chat.say", { text: "hi" })).listeners.toFixed();
(await me.call("chat.count")).result.toFixed();
me.shared.coins.toFixed();
const named: ClanPromoteResult = await me.call("clan.promote", { rank: 2, color: "default", rights: 3 });
await me.call("clan.promote", { rank: Rank.LEADER, color: Color.DEFAULT, rights: 0 });
const rank: Rank = named.result, leader: RankType.LEADER = 2, rights: Rights = Rights.KICK | Rights.INVITE;
const member: RankType.MEMBER = 2;  // wrong
RankType.LEADER;  // wrong
me.gameState("live").shared.factor.toFixed();
me.gameState("live").shared.secret;  // wrong
const village = await me.watch(`village:${x}`);
village.on("wood", ({ value }) => value!.toFixed());
village.shared.secret;  // wrong
(await me.watch(village.key)).shared.anything;
await me.call("chat.say");  // wrong
const realm = await me.world("realm", { chunks: false });
realm.me.fields.gold + realm.me.fields.speed + realm.me.x + realm.input("realm.hit", { target: "a" });
realm.on("enter", entity => entity.kind === "cave-troll" && entity.fields.hp.toFixed());
realm.on("enter", entity => entity.kind === "hero" && entity.fields.gold);  // wrong
realm.on("state", state => state.wave.toFixed());
realm.state.plan;  // wrong
realm.on("moved", () => 0);  // wrong
(await realm.call("realm.sell", { item: "hat" })).result.toFixed();
realm.input("realm.sell", { item: "hat" });  // wrong

const plain: Plain = await Client.open(["127.0.0.1:9000"]);
const lobby: Room = await plain.join("lobby", { history: 3 });
const result: Fields = await plain.call("any.thing", { of: ["any", "kind"] });
lobby.shared.anything.goes;
const land = await plain.world("land");
land.on("change", entity => land.input("any.thing", { of: entity.fields.any + land.me.fields.thing }));
lobby.input("any.thing", { of: 1 });
lobby.predict("any", { method: "any.thing", step(entry, { dx }) { entry.x += dx; } }).update().x;
for await (const event of lobby.events()) if (event.kind === "RoomMessage") event.fields.text;
"""

CSHARP = """\
using System.Threading.Tasks;
using ConnServer;

class Room {}

static class Play
{
    static async Task Run(Client client)
    {
        var game = new Game(client);
        var match = await game.JoinMatch("duel", color: "blue");
        double x = match.Shared.Pawns["ann"].X + match.Room.Smooth("pawns").GetMap("ann").GetNumber("y");
        string hat = match.Shared.Pawns["ann"].Hat, owner = match.Shared.Gems[0].Owner;
        x = match.Shared.Pawns["ann"].Z;  // wrong
        x = match.Shared.Seed;  // wrong
        await match.MatchSteer(1, 0);
        await match.MatchSteer("1", 0);  // wrong
        await match.MatchSter(1, 0);  // wrong
        bool isApplied = match.InputMatchSteer(1, 0) <= match.Room.Ack;
        match.InputMatchSteer("1", 0);  // wrong
        match.InputMatchBuy("hat");  // wrong
        long turn = (await game.JoinTurnBased()).Shared.Turn;
        Map item = await match.MatchBuy("hat");
        await game.ChatSay("hi", loud: true);
        await game.ChatSay();  // wrong
        await game.ChatAny(new Map { ["any"] = turn });
        turn = (await game.ChatCount()).Result + game.Shared.Coins + game.LiveState.Factor;
        var promoting = game.ClanPromote(2, Game.ColorEnum.DarkRed, Game.RightsEnum.Kick);
        Game.ClanPromoteResultFields named = await promoting;
        isApplied = Equals(named.Result, Game.RankEnum.Leader);
        named = await game.ChatCount();  // wrong
        turn = hat + owner;  // wrong
        var realm = await game.JoinRealm();
        turn = realm.Own.Gold + realm.AsCaveTroll(realm.World.Me).Hp + realm.InputRealmHit("a");
        turn = (await realm.RealmSell("hat")).Result;
        turn = realm.State.Wave;
        turn = realm.State.Plan;  // wrong
        turn = realm.AsHero(realm.World.Me).Gold;  // wrong
    }
}
"""


NAMES = """\
from enum import Enum
from typing import TypedDict
from connserver import Context, Object, Plugin, RoomObject, shared

plugin = Plugin("names", version="1")
string = TypedDict(
    "string", {"class": int, "Class": int, "größe": float, "string fields": list[list[float | None]]}
)

@plugin.method("shop.pay")
def pay(ctx: Context, me: Object, self: int, fixed: int | None, method: str = "card") -> string: ...

Odd = Enum("Later", {"class": 1, "CLASS": 2.5, "2 go": "é", "later_enum": (1, 2)})
Later, AFirstResult = TypedDict("Later", {"x": int}), TypedDict("AFirstResult", {"y": int})

@plugin.method("a.first")
def first(ctx: Context, me: Object, by_key: dict[Enum("Key", "A"), Odd]) -> int: ...

@plugin.method("z.last")
def last(ctx: Context, me: Object, later: Later) -> AFirstResult: ...

@plugin.method("any.room")
def room(ctx: Context, me: Object, **more: int) -> dict[str, dict[str, bool]]: ...

for number, kind in enumerate(["any", "client", "none", "room", "sync-room", "turn-based", "turn_based"]):
    plugin.room(kind)(type(f"Kind{number}", (RoomObject,), {"__module__": __name__}))
"""
"""Names that the written files use themselves, and that both kinds of files cannot use as they are."""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with the types of the game, as a user gets them."""
    config = tmp_path / "cluster.toml"
    plugin = HERE / "typed_game"
    config.write_text(f'[cluster]\nname = "t"\n[[nodes]]\nname = "n1"\n[[plugins]]\npath = "{plugin}"\n')
    files = [
        str(tmp_path / name) for name in ("game.d.ts", "values.ts", "game_types.py", "game.gd", "Game.cs")
    ]
    done = CliRunner().invoke(group, ["--cluster", str(config), "types", *files], catch_exceptions=False)
    assert done.exit_code == 0 and "room kinds: 2" in done.output, done.output
    return tmp_path


def wrong_lines(program: str) -> list[int]:
    return [number for number, line in enumerate(program.splitlines(), start=1) if "wrong" in line]


def test_mypy_flags_the_incorrect_lines(folder: Path) -> None:
    (folder / "play.py").write_text(PYTHON)
    assert mypy(folder, "play.py", "game_types.py") == [("play.py", line) for line in wrong_lines(PYTHON)]


def test_the_python_module_has_the_librarys_own_classes(folder: Path) -> None:
    module = runpy.run_path(str(folder / "game_types.py"))
    names = "Client", "Match", "RealmWorld", "SyncClient", "SyncMatch", "SyncRealmWorld"
    assert [module[name] for name in names] == [Client, Room, World, SyncClient, SyncRoom, SyncWorld]


def test_tsc_flags_the_incorrect_lines(folder: Path) -> None:
    for name in CLIENT_FILES:  # a new game has no other files for this
        shutil.copy(LIBRARY.with_name(name), folder)
    (folder / "play.ts").write_text(TYPESCRIPT)
    (folder / "package.json").write_text('{"type":"module"}')
    flags = ["--strict", "--noEmit", "--target", "es2022", "--module", "nodenext"]
    done = subprocess.run(
        [npm.tsc(), *flags, "play.ts"], cwd=folder, capture_output=True, text=True, check=False
    )
    errors = re.findall(r"^(\S+)\((\d+),\d+\): error", done.stdout, re.MULTILINE)
    assert errors == [("play.ts", str(number)) for number in wrong_lines(TYPESCRIPT)], done.stdout


def mcs(folder: Path, *files: str) -> list[tuple[str, int]]:
    """The lines with errors, in a program that uses the library for Unity."""
    assert MCS is not None
    library = (ROOT / "clients" / "unity" / "Runtime").glob("*.cs")
    command = [MCS, "-langversion:7.2", "-target:library", "-out:game.dll", *files, *map(str, library)]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    errors = re.findall(r"^(\S+)\((\d+),\d+\): error", done.stderr, re.MULTILINE)
    return [(name, int(line)) for name, line in dict.fromkeys(errors)]


@pytest.mark.skipif(MCS is None, reason="no mcs in PATH; Debian's package mono-mcs has it")
def test_mcs_flags_the_incorrect_lines(folder: Path) -> None:
    (folder / "Play.cs").write_text(CSHARP)
    assert mcs(folder, "Play.cs", "Game.cs") == [("Play.cs", line) for line in wrong_lines(CSHARP)]


def test_any_name_produces_valid_files(tmp_path: Path) -> None:
    (tmp_path / "plugin.toml").write_text(
        'name = "names"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
    )
    (tmp_path / "main.py").write_text(NAMES)
    python, typescript = write_python(read_game([tmp_path])), write_typescript(read_game([tmp_path]), "game")
    (tmp_path / "game_types.py").write_text(python)
    compile(python, "game_types.py", "exec")
    assert mypy(tmp_path, "game_types.py") == []
    assert re.findall(r"class (\w+)\(client.Room", python) == [
        "Any2", "Client2", "None2", "Room", "SyncRoom", "TurnBased", "TurnBased2"
    ]  # fmt: skip
    assert "SyncRoom2 = client.SyncRoom" in python
    assert "self: int, fixed: int | None, method: str" in python
    assert "interface string2 {" in typescript and "interface string {" not in typescript
    # Of two types with one name, the later gets a number.
    assert "type Later = " in typescript and "interface Later2 {" in typescript
    assert "Later } }): AFirstResult;" in typescript and "interface AFirstResult2 {\n  y:" in typescript
    assert "type Key = 1;" in typescript
    if MCS is None:
        pytest.skip("needs mcs for the C# file")
    (tmp_path / "Any2Room.cs").write_text(write_csharp(read_game([tmp_path]), "Any2Room"))
    assert mcs(tmp_path, "Any2Room.cs") == []


def test_all_languages_describe_the_same_api(folder: Path) -> None:
    """For machines without tsc, Godot and mcs."""
    typescript, python = (folder / "game.d.ts").read_text(), (folder / "game_types.py").read_text()
    for in_typescript, in_python in [
        ("  hat?: string | null;", "    hat: NotRequired[str | None]"),
        ("  pawns: { [key: string]: Pawn };", "    pawns: dict[str, Pawn]"),
        ("  gems: Cell[];", "    gems: list[Cell]"),
        (
            'join: { mode?: "duel" | "team"; color?: string }',
            'mode: Literal["duel", "team"] = ..., color: str',
        ),
        ('"match.steer"(fields: { dx: number; dy: number }): Done', "dx: int, dy: int) -> Done"),
        ('"chat.any"(fields?: { [name: string]: any }): any', "**fields: Any) -> Any"),
    ]:
        assert in_typescript in typescript and in_python in python
    godot = (folder / "game.gd").read_text()
    assert "var pawns: Dictionary[String, PawnFields]:" in godot and "match_steer(dx: int, dy: int)" in godot
    csharp = (folder / "Game.cs").read_text()
    assert "Dictionary<string, PawnFields> Pawns =>" in csharp and "MatchSteer(long dx, long dy)" in csharp
    # an argument that must be sent is sent also if it is null
    assert '_given({"to": to}, {"text": text})' in godot
    assert 'Given(new Map { ["to"] = to }, "text", text)' in csharp
    everything = typescript + python + godot + csharp
    assert "secret" not in everything and "seed" not in everything


def test_a_deferred_reply_has_the_fields_of_its_result(tmp_path: Path) -> None:
    """`best.top` returns the Reply of a `ctx.call`, and its client receives `rows`, not `result`."""
    scaffold(Game(name="gems", gateway_port=9000), tmp_path / "gems")
    results = {method.name: method.result for method in read_game([tmp_path / "gems" / "plugin"]).methods}
    assert [member.name for member in results["best.top"].members] == ["rows"]


BORROWING = """\
from connserver import Object, Plugin, Ref, RoomObject, method, shared
from connserver.world import Avatar, TileMap, World
plugin = Plugin("game", "1.0")
@plugin.kind("player")
class Player(Object):
    gold: int = shared(0)
@plugin.method("game.pay")
def pay(ctx, me: Player, one: TYPE, many: list[TYPE], maybe: TYPE | None = None) -> None: ...
@plugin.room("table")
class Table(RoomObject):
    @method("table.pay")
    def pay(self, ctx, member, to: TYPE) -> None: ...
@World(plugin, "realm", TileMap.empty(8, 8)).avatar("hero")
class Hero(Avatar):
    @method("realm.pay")
    def pay(self, ctx, to: "TYPE") -> None: ...
"""


def test_clients_see_a_borrowing_parameter_as_an_object_id(tmp_path: Path) -> None:
    def descriptions(folder: Path, annotation: str) -> list[object]:
        folder.mkdir()
        manifest = 'name = "game"\nversion = "1.0"\nlanguage = "python"\nentry = "main.py"\n'
        (folder / "plugin.toml").write_text(manifest)
        (folder / "main.py").write_text(BORROWING.replace("TYPE", annotation))
        game, methods = read_game([folder]), TestWorld([folder]).login("ann").call("methods")
        assert "game.pay" in str(methods)
        writers = write_typescript, write_csharp, write_gdscript
        return [methods, write_python(game), *(write(game, "Game") for write in writers)]

    assert descriptions(tmp_path / "borrowed", "Player") == descriptions(tmp_path / "plain", "Ref[Player]")
