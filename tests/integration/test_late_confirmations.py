"""Each destructive command waits at its question while another one runs, and is then confirmed.

The game must end up as if the other command had run first, and the confirmed one second or not at all.
"""

from __future__ import annotations

import asyncio
import shutil
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import patch

import pytest
from click.testing import CliRunner

from connserver.admin.undo.operations import prepare_undo, run_undo
from connserver.cli import group
from connserver.client import Client
from connserver.errors import ConnServerError, StalePlan
from tests.support.cluster import PATIENT, new_cluster, wait_for
from tests.support.restored_game import Game

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

TABLE = """
         restore  undo     erase    reload   split    remove   apply    move     recover  reset
restore  refuses  acts     acts     acts     asks     acts     acts     acts     refuses  refuses
undo     acts     refuses  acts     acts     acts     acts     acts     refuses  acts     refuses
erase    asks     acts     acts     acts     asks     acts     acts     acts     asks     asks
reload   asks     acts     acts     acts     acts     acts     acts     acts     acts     acts
split    acts     acts     acts     acts     acts     acts     acts     acts     acts     acts
remove   acts     acts     acts     acts     acts     refuses  acts     refuses  acts     acts
apply    acts     acts     acts     acts     acts     asks     acts     acts     acts     acts
move     acts     acts     acts     acts     acts     acts     acts     acts     acts     acts
recover  acts     acts     acts     acts     acts     acts     acts     acts     acts     acts
reset    refuses  refuses  refuses  refuses  refuses  refuses  refuses  refuses  refuses  refuses
"""
"""A row is the command that waits, and a column the one that overtakes it.

After the answer, the command `acts` on whatever is left to do, `asks` again and then acts, or `refuses`.
"""
COLUMNS, *ROWS = (line.split() for line in TABLE.strip().splitlines())
CASES = [
    pytest.param(held, other, outcome, id=f"{held}-{other}")
    for held, *outcomes in ROWS
    for other, outcome in zip(COLUMNS, outcomes, strict=True)
]

VERSION_1 = """\
from connserver import Object, Plugin

plugin = Plugin("game", "1")


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
    title: str = ""


@plugin.method("game.earn")
def earn(ctx, me: Player, gold: int = 0):
    me.gold += gold
    me.title = "merchant"
    return {"gold": me.gold, "version": plugin.version}
"""
VERSION_2 = "".join(line for line in VERSION_1.splitlines(True) if "title" not in line).replace('"1"', '"2"')
"""Hides the stored titles, which a terminal is asked about."""
BACKED_UP = {"ann": 5, "mal": 500, "eve": 50}
EARNED_LATER = {"ann": 2, "mal": 300, "eve": 20}
NEW_SETTING = "burst = 77"


@dataclass
class Model:
    """What the owner expects of the game. Each method is a command that has succeeded."""

    nodes: list[str]
    gold: dict[str, int] = field(default_factory=lambda: {"ann": 7, "mal": 800, "eve": 70})
    version: str = "1"
    groups: int = 1
    has_new_setting: bool = False
    is_external: bool = False
    is_erased: bool = False

    def restore(self):
        self.gold = dict(BACKED_UP)
        self.version = "1"
        if self.is_erased:
            self.erase()

    def undo(self):
        self.gold["mal"] = min(self.gold["mal"], BACKED_UP["mal"])

    def erase(self):
        self.gold["eve"] = 0
        self.is_erased = True

    def reload(self):
        self.version = "2"

    def split(self):
        """Two operators who have agreed to the same split get it once."""
        self.groups = 2

    def remove(self):
        self.nodes = ["n1", "n2"]

    def apply(self):
        self.has_new_setting = True

    def move(self):
        self.is_external = True

    def recover(self):
        """The database has everything, so nothing is lost."""

    def reset(self):
        self.gold = dict.fromkeys(self.gold, 0)


class Operator:
    """Plays a game with a backup and a cheat, and brings it into the state that each command needs."""

    def __init__(self, game, dsn):
        self.game = game
        self.cluster = game.cluster
        self.state = "serving"
        self.model = Model(self.nodes())
        self.earn(BACKED_UP)
        game.run("backup", game.backup)
        self.since = datetime.now(UTC).isoformat()
        self.earn(EARNED_LATER)
        second = shutil.copytree(game.code.parent, self.cluster.folder / "second")
        (second / "main.py").write_text(VERSION_2)
        manifest = second / "plugin.toml"
        manifest.write_text(manifest.read_text().replace('"1"', '"2"'))
        self.words = {
            "restore": ["restore", "--from", game.backup],
            "undo": ["undo", "--user", "mal", "--since", self.since],
            "erase": ["user", "delete", "eve"],
            "reload": ["plugin", "reload", "game", str(second)],
            "split": ["group", "split", "0"],
            "remove": ["node", "remove", "n3"],
            "apply": ["apply"],
            "move": ["storage", "move", dsn],
            "recover": ["recover", "--all"],
            "reset": ["reset"],
        }

    def nodes(self):
        return [node["name"] for node in self.cluster.status()["nodes"]]

    def earn(self, amounts):
        async def call(user):
            async with Client(f"127.0.0.1:{self.cluster.ports[0]}", user=user) as me:
                return await me.call("game.earn", gold=amounts[user])

        wait_for("the game", self.cluster.serves, 30)
        return {user: asyncio.run(call(user)) for user in amounts}

    def prepare(self, command):
        if command == "reset":
            self.stop()
        elif command == "recover":
            self.lose_logs()
        elif command != "restore":  # which needs no running game
            self.serve()
        if command == "apply" and NEW_SETTING not in self.cluster.file.read_text():
            self.game.configure(f"[limits]\n{NEW_SETTING}\n")

    def record(self, command):
        getattr(self.model, command)()
        if command in ("restore", "recover"):
            self.state = "serving"

    def serve(self):
        if self.state == "stopped":
            self.game.run("up", "--detach")
        elif self.state == "without logs":
            self.game.run("recover", "--all", "--yes")
        self.state = "serving"

    def stop(self):
        self.game.run("down")
        self.state = "stopped"

    def lose_logs(self):
        self.serve()
        self.stop()
        for logs in self.game.state.glob("n?/log"):
            shutil.rmtree(logs)
        self.cluster.kill()
        self.cluster.start("--json")
        wait_for("a plan", lambda: "Confirm with" in self.cluster.cli("recover", "--all").stderr, 60)
        self.state = "without logs"

    def overtake(self, held, other):
        """Return the outcome of the held command. All its questions are answered with yes."""

        def answer(question):
            print(question)
            if ask.call_count > 1:
                return
            self.prepare(other)
            self.game.run(*self.words[other], "--allow-harm" if other == "reload" else "--yes")
            self.record(other)
            if held == "reset":
                self.stop()
            else:
                self.serve()

        self.prepare(held)
        with (
            patch("connserver.cli.confirmation.at_terminal", return_value=True),
            patch("connserver.cli.host.deletions.is_attended", return_value=True),
            patch("connserver.cli.confirmation.ask_or_abort", side_effect=answer) as ask,
        ):
            result = CliRunner().invoke(group, [*self.cluster.words, *self.words[held]])
        print(result.output, result.exception)
        assert ask.called
        if isinstance(result.exception, ConnServerError | SystemExit):
            return "refuses"
        if result.exception:
            raise result.exception
        self.record(held)
        return "acts" if ask.call_count == 1 else "asks"

    def check(self):
        self.serve()
        model = self.model
        replies = self.earn(dict.fromkeys(model.gold, 0))
        assert {user: reply["gold"] for user, reply in replies.items()} == model.gold
        assert {reply["version"] for reply in replies.values()} == {model.version}
        wait_for(f"the nodes {model.nodes}", lambda: self.nodes() == model.nodes)
        assert len(self.cluster.status()["groups"]) == model.groups
        settings = self.game.run("config", "show")
        assert NEW_SETTING in settings or not model.has_new_setting
        assert ("dsn_file" in settings) == model.is_external


@contextmanager
def operating(nodes, dsn=""):
    more = f"handler_timeout_ms = 5000\n{PATIENT}[storage]\nhistory_days = 1\n"
    with new_cluster(nodes=nodes, groups=1, plugins=[Path("plugin")], more=more) as cluster:
        game = Game(cluster)
        game.code.write_text(VERSION_1)
        game.run("up", "--detach")
        yield Operator(game, dsn)


@pytest.mark.parametrize(("held", "other", "outcome"), CASES)
def test_a_command_is_confirmed_after_another(held, other, outcome, request):
    dsn = request.getfixturevalue("postgres") if "move" in (held, other) else ""
    with operating(3 if "remove" in (held, other) else 1, dsn) as operator:
        assert operator.overtake(held, other) == outcome
        operator.check()


def test_the_console_cannot_run_an_undo_that_was_planned_before_a_restore():
    with operating(1) as operator, operator.cluster.admin() as admin:
        plan = prepare_undo(admin, "mal", operator.since)
        operator.game.run(*operator.words["restore"], "--yes")
        operator.record("restore")
        with pytest.raises(StalePlan, match="was restored"):
            run_undo(admin, plan=plan)
        operator.check()
