"""A small game on a real cluster, whose restores can be interrupted."""

from __future__ import annotations

import asyncio
import subprocess
import sys

from connserver.client import Client
from tests.support.cluster import Cluster, wait_for

PLUGIN = """\
from connserver import Object, Plugin

plugin = Plugin("game", "1")


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0


@plugin.method("game.earn")
def earn(ctx, me: Player, gold: int = 0):
    me.gold += gold
    return {"gold": me.gold}
"""
PLAYERS = ("ann", "bob", "cat", "dan", "eve", "fay")
BACKUPS = "[backup]\nevery_hours = 24\n"
SABOTAGED = """
import os, pkgutil, sys
from connserver.admin.host.tasks import HostTask
from connserver.admin.restore import steps
from connserver.cli import main
from connserver.errors import StorageError

target, effect, *words = sys.argv[1:]
parent, _, name = target.rpartition(".")
original = getattr(parent := pkgutil.resolve_name("connserver.admin." + parent), name)

def sabotaged(*args, **kwargs):
    original(*args, **kwargs)
    if effect == "kill":
        os.kill(os.getpid(), 9)
    raise StorageError("the disk is on fire")

def run_here(admin, first, work, arguments, progress):
    with HostTask(admin.locations.cluster_dir, first) as task:
        work(admin, task, arguments)

setattr(parent, name, sabotaged)
steps.run_detached = run_here
main(words)
"""
"""Runs a command whose task is killed, or fails, just after a function has returned."""


class Game:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.state = cluster.folder / "state/test"
        self.code = cluster.folder / "plugin/main.py"
        self.backup = str(cluster.folder / "game.backup")
        self.code.parent.mkdir()
        self.code.write_text(PLUGIN)
        manifest = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
        self.code.with_name("plugin.toml").write_text(manifest)

    def configure(self, text: str) -> None:
        if BACKUPS in text:
            self.cluster.use_default_backups()
        self.cluster.file.write_text(self.cluster.file.read_text() + text)

    def run(self, *words: str, status: int = 0) -> str:
        done = self.cluster.cli(*words, timeout_s=300)
        print(done.stdout + done.stderr)
        assert done.returncode == status
        return done.stdout + done.stderr

    def sabotage(self, target: str, effect: str, *words: str) -> str:
        words = words or ("restore", "--from", self.backup, "--yes")
        command = [sys.executable, "-P", "-c", SABOTAGED, target, effect, *self.cluster.words, *words]
        done = subprocess.run(
            command, capture_output=True, text=True, env=self.cluster.environ(), check=False
        )
        assert done.returncode == {"kill": -9, "fail": 1}[effect], done.stderr
        return done.stderr

    def earn(self, gold: int = 0) -> int:
        async def call(user: str) -> int:
            async with Client(f"127.0.0.1:{self.cluster.ports[0]}", user=user) as me:
                return (await me.call("game.earn", gold=gold))["gold"]

        wait_for("the game", self.cluster.serves, 30)
        (total,) = {asyncio.run(call(user)) for user in PLAYERS}
        return total

    def back_up_at_5_and_reach_7(self) -> None:
        self.earn(5)
        self.run("backup", self.backup)
        self.earn(2)

    def ship_typo_at_500(self) -> None:
        wait_for("a backup", lambda: self.cluster.status()["last_backup"], 60)
        self.earn(500)
        self.code.write_text(PLUGIN.replace("+= gold", "= gold or me.gold"))
        self.run("plugin", "reload", "game")
        assert self.earn(1) == 1
