"""Measures urgent plugin changes on three nodes with dormant players in an old schema, as a Markdown table.

    .venv/bin/python scripts/bench/hotfix.py [--players 100000 1000000] [--against CHECKOUT] [--runs 3]

The game starts with a migration from schema 1, and has the continuous backups of a deployed game. Its players
are then copied into the archive in schema 1. `--against` also measures another checkout, with its own .venv.

* `hotfix`: `plugin reload` of a version with one changed line in a handler.
* `rollback`: `plugin rollback` of that version.
* `forced rollback`: `plugin rollback --allow-harm` of a version with a second migration. It runs once, since
  loading that version takes a full check.

One player calls the handler every 100 ms, and `switch` is the time until the other version answers. `command`
is the time until the command ends. `CPU` covers that time, and counts the command, the supervisor and all
their descendants, including PostgreSQL. The table has the medians. Nothing else should run meanwhile.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgpack
import psutil
import psycopg

from connserver.client import Client
from connserver.protocol.ids import named_id, to_bigint
from connserver.storage.embedded import embedded_dsn
from partition.interface.objects import NAME

CALL_INTERVAL_S = 0.1
TIMEOUT_S = 1_800
IDLE_CORES = 0.25
CLUSTER = """
cluster = {name = "hotfix", partition_groups = 1}
plugins = [{path = "plugin"}]
backup = {every_hours = 24}
"""
MANIFEST = 'name = "game"\nversion = "1"\nlanguage = "python"\nentry = "main.py"\n'
PLUGIN = """
from connserver import Context, Object, Plugin

plugin = Plugin("game", "1", edition=2027)

@plugin.kind("player", user=True, schema={schema})
class Player(Object):
    gold: int = 0
    bag: dict[str, int] = {{}}
    quests: list[str] = []

@plugin.method("game.price")
def price(ctx: Context, me: Player):
    return {{"price": {price}}}
"""
MIGRATION = """
@plugin.migrate(Player, to={schema})
def up_{schema}(fields):
    return {{**fields, "gold": fields["gold"] * 10}}

@plugin.migrate(Player, to={schema} - 1, down=True)
def down_{schema}(fields):
    return {{**fields, "gold": fields["gold"] // 10}}
"""
FIELDS = {"gold": 100, "bag": {f"item{n}": n for n in range(10)}, "quests": ["wolves", "bridge", "tower"]}


class Timing(NamedTuple):
    switch_s: float
    command_s: float
    cpu_s: float


@dataclass
class Game:
    """A game in `folder`, which the ConnServer of `python` runs."""

    python: Path
    folder: Path
    port: int

    def create(self) -> None:
        self.folder.chmod(0o755)  # as root, PostgreSQL runs under another account
        nodes = (
            f'[[nodes]]\nname = "n{n + 1}"\ngateways = ["127.0.0.1:{self.port + n}"]\n' for n in range(3)
        )
        (self.folder / "cluster.toml").write_text(CLUSTER + "".join(nodes))
        (self.folder / "plugin").mkdir()
        (self.folder / "plugin/plugin.toml").write_text(MANIFEST)
        self.write_plugin(price=0)

    def write_plugin(self, price: int, schema: int = 2) -> None:
        migrations = "".join(MIGRATION.format(schema=each) for each in range(2, schema + 1))
        (self.folder / "plugin/main.py").write_text(PLUGIN.format(price=price, schema=schema) + migrations)

    def run(self, *words: str, check: bool = True) -> str:
        result = subprocess.run(
            [self.python, "-P", "-m", "connserver.cli", *words],
            cwd=self.folder,
            env={**os.environ, "CS_STATE_DIR": str(self.folder / "state")},
            input="",
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        if check and result.returncode:
            raise RuntimeError(f"{' '.join(words)}: {result.stdout}{result.stderr}")
        return result.stdout

    @contextmanager
    def running(self) -> Iterator[psutil.Process]:
        """Run the cluster, and yield its supervisor."""
        try:
            self.run("up", "--detach")
            processes = json.loads(self.run("status", "--json", check=False))["processes"]
            yield next(psutil.Process(row["pid"]) for row in processes if row["role"] == "supervisor")
        finally:
            self.run("down", "--allow-harm", check=False)

    def seed(self, players: int) -> None:
        """Copy players of schema 1 into the archive, for the cluster's next start."""
        with psycopg.connect(embedded_dsn(self.folder / "state/hotfix/storage"), autocommit=True) as database:
            with database.cursor().copy("COPY objects FROM STDIN (FORMAT BINARY)") as rows:
                rows.set_types(["int8", "text", "int4", "bytea"])
                for name in map("p{}".format, range(players)):
                    oid = to_bigint(named_id("user", name))
                    rows.write_row((oid, "player", 1, msgpack.packb({**FIELDS, NAME: name})))
            database.execute("VACUUM ANALYZE objects")  # or autovacuum would run during the measurements


def cpu_seconds(supervisor: psutil.Process) -> float:
    """The CPU time of the finished commands and of the cluster, including its processes that have ended."""
    total = os.times().children_user + os.times().children_system
    for process in (supervisor, *supervisor.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def wait_until_idle(supervisor: psutil.Process) -> None:
    """Keep the work that follows a start or an earlier change out of the next measurement."""
    for _ in range(TIMEOUT_S):
        used = cpu_seconds(supervisor)
        time.sleep(1)
        if cpu_seconds(supervisor) - used < IDLE_CORES:
            return
    raise TimeoutError(f"the cluster was not idle within {TIMEOUT_S} s")


async def time_change(game: Game, supervisor: psutil.Process, price: int, *words: str) -> Timing:
    """Time a command of `cs-cluster plugin` after which the handler returns `price`."""

    async def await_switch() -> float:
        while (await client.call("game.price"))["price"] != price:
            await asyncio.sleep(CALL_INTERVAL_S)
        return time.monotonic() - began

    wait_until_idle(supervisor)
    async with Client(f"127.0.0.1:{game.port}", user="p0") as client:
        used = cpu_seconds(supervisor)
        began = time.monotonic()
        switch = asyncio.create_task(await_switch())
        await asyncio.to_thread(game.run, "plugin", *words, "game", "--yes")
        command_s = time.monotonic() - began
        cpu_s = cpu_seconds(supervisor) - used
        return Timing(await asyncio.wait_for(switch, 10), command_s, cpu_s)


def measure(game: Game, players: int, runs: int, *, forced: bool) -> Iterator[tuple[str, list[Timing]]]:
    game.create()
    with game.running():
        game.seed(players)
    with game.running() as supervisor:
        game.run("object", "show", f"player:p{players - 1}")  # fails unless the workers have the players
        hotfixes = []
        rollbacks = []
        for price in range(1, runs + 1):
            game.write_plugin(price)
            hotfixes.append(asyncio.run(time_change(game, supervisor, price, "reload")))
            rollbacks.append(asyncio.run(time_change(game, supervisor, 0, "rollback")))
        yield "hotfix", hotfixes
        yield "rollback", rollbacks
        if forced:
            game.write_plugin(price=1, schema=3)
            game.run("plugin", "reload", "game", "--yes")
            yield (
                "forced rollback",
                [asyncio.run(time_change(game, supervisor, 0, "rollback", "--allow-harm"))],
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--players", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--no-forced", action="store_true", help="leave out the forced rollback")
    parser.add_argument("--port", type=int, default=19_640, help="the first of three ports")
    options = parser.parse_args()
    pythons = {"this": Path(sys.executable)}
    if options.against:
        pythons[str(options.against)] = options.against.absolute() / ".venv/bin/python"
    print("| Players | Checkout | Change | Switch | Command | CPU |\n|---|---|---|---|---|---|")
    for players in options.players:
        for checkout, python in pythons.items():
            with tempfile.TemporaryDirectory() as folder:
                game = Game(python, Path(folder), options.port)
                for change, timings in measure(game, players, options.runs, forced=not options.no_forced):
                    medians = (f"{statistics.median(column):.1f} s" for column in zip(*timings, strict=True))
                    print(f"| {players:,} | {checkout} | {change} | {' | '.join(medians)} |", flush=True)


if __name__ == "__main__":
    main()
