"""Rolling upgrades under load: from the last release, and to a simulated next one with new formats."""

from __future__ import annotations

import asyncio
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
import pytest

from connserver.client import Client, ClientError, SyncClient
from connserver.cluster.admin_api.status import UPGRADE_RESTARTS
from connserver.cluster.feature_levels import OLDEST, stored_feature_level
from connserver.cluster.release import release
from connserver.supervisor.interface.task_file import running_task
from tests.compatibility.releases import RELEASES, Release
from tests.failures import trial
from tests.failures.faults import Fault
from tests.failures.judge import Thresholds
from tests.failures.nodes import ROOT, Node, World, new_world, until
from tests.failures.releases import NEXT_FORMAT, NEXT_SCHEMA, make_next, run, start, upgrade
from tests.support import states
from tests.support.cluster import wait_for
from tests.support.plugin_folders import plugin_folder
from tests.support.voices import login, names_in_groups

pytestmark = pytest.mark.integration

PATIENT = "handler_timeout_ms = 10000"
"""Of the plugin, so that no call ends because the machine is busy."""
TIMEOUTS_MS = count(10_001)
"""A reload of the same code must change an option."""


class Upgrade(Fault):
    """Every operation available with two releases, plus a node that dies while both run."""

    name = "upgrade"

    def __init__(self, new: dict[str, str]) -> None:
        super().__init__()
        self.new = new

    def prepare(self, world: World) -> None:
        self.groups = frozenset(range(world.groups))

    def strike(self, world: World) -> None:
        first, second, third = world.nodes.values()
        ours = release().partition("+")[0]
        assert "Next: run `cs-cluster upgrade`" in upgrade(first, self.new)
        second.kill()
        second.environment = self.new
        start(second)
        shows(world, "9.0", "9.0", ours)
        assert "You can still roll back" in upgrade(third, self.new)
        shows(world, "9.0", "9.0", "9.0")
        upgrade(third, {})
        shows(world, "9.0", "9.0", ours)
        assert f"node n3 runs version {release()}" in first.run("upgrade", "--finish").stderr
        upgrade(third, self.new)
        assert "new features are enabled" in run(first, "upgrade", "--finish")

    def why_ineffective(self, world: World) -> str:
        return ""  # `strike` has seen the versions


def shows(world: World, *versions: str) -> None:
    """Wait until n1 has heard that the nodes run these versions."""

    def heard() -> tuple[str, ...]:
        status = world.status("n1")
        return tuple(row["version"].partition("+")[0] for row in status["nodes"]) if status else ()

    wait_for(f"the versions {versions}", lambda: heard() == versions)


class UpgradeFromRelease(Upgrade):
    """Switches all nodes from the code that they run to the current code, with commands started together."""

    def strike(self, world: World) -> None:
        def are_done() -> bool:
            tasks = [running_task(node.state / "failures") for node in world.nodes.values()]
            assert sum(task is not None and task.step >= UPGRADE_RESTARTS for task in tasks) <= 1, tasks
            return all(command.done() for command in commands)

        with ThreadPoolExecutor() as pool:
            commands = [pool.submit(self._switch, node) for node in world.nodes.values()]
            wait_for("the upgrades", are_done, 240)
        for command in commands:
            command.result()
        assert "new features are enabled" in run(world.nodes["n3"], "upgrade", "--finish")

    def _switch(self, node: Node) -> None:
        assert "PYTHONPATH" in node.process.environ()
        node.python = sys.executable
        upgrade(node, self.new)
        assert "PYTHONPATH" not in node.process.environ()


class UpgradeAndRollBack(Upgrade):
    """Switches all nodes to the current code, back to the last release, and to the current code again."""

    def strike(self, world: World) -> None:
        first, second, third = nodes = list(world.nodes.values())
        released = first.python, first.environment
        current = sys.executable, self.new
        former = RELEASES[-1]
        ours = release().partition("+")[0]

        def switch(node: Node, python: str, environment: dict[str, str]) -> None:
            node.python = python
            upgrade(node, environment)

        switch(first, *current)
        shows(world, ours, former, former)
        for node in (first, second):  # each release's commands talk to each release's gossip process
            operate(node, *released)
            operate(node, *current)
        for node in (second, third):
            switch(node, *current)
        shows(world, ours, ours, ours)
        operate(first, *released)
        for node in nodes:
            switch(node, *released)
        shows(world, former, former, former)
        for node in nodes:
            switch(node, *current)
        assert "new features are enabled" in run(third, "upgrade", "--finish")


def operate(node: Node, python: str, environment: dict[str, str]) -> None:
    """Run commands of one release on a node, whichever release the node runs."""
    installed = node.python, node.environment
    node.python, node.environment = python, environment
    try:
        run(node, "plugin", "reload", "witness", "--yes", "--handler-timeout-ms", str(next(TIMEOUTS_MS)))
        run(node, "status")
        run(node, "ledger", "list")
        run(node, "object", "list", "--search", "a", "--limit", "3")
    finally:
        node.python, node.environment = installed


@contextmanager
def running(python: str = sys.executable, **options: Any) -> Iterator[World]:
    """Start three machines whose clusters run in the background."""
    with new_world(groups=2, more=PATIENT, **options) as created:
        for node in created.nodes.values():
            node.python = python
        with ThreadPoolExecutor() as pool:
            list(pool.map(start, created.nodes.values()))
        wait_for("all groups", created.in_full, 180)
        yield created


@pytest.fixture
def world() -> Iterator[World]:
    with running() as created:
        yield created


def loses_nothing(world: World, fault: Upgrade) -> None:
    demand = Thresholds(min_acked=150, in_flight=4)
    result = trial.run(world, "mixed", fault, tag="up", demand=demand, period_s=0.5)
    assert result.good, "\n".join([result.row(), *result.verdict.reasons])


def schema(world: World) -> Any:
    """The version of the tables in PostgreSQL."""
    with psycopg.connect(world.database.dsn) as connection:
        return (connection.execute("SELECT version_num FROM connserver_schema").fetchone() or ("",))[0]


def formats(node: Node) -> Any:
    """The format of the newest segment of the write-ahead log."""
    return max(node.folder.glob("log/*.wal")).read_bytes()[7]


def running_last_release(folder: Path, plugin: Path) -> AbstractContextManager[World]:
    (folder / "venv").symlink_to(sys.prefix)  # `upgrade` tells installations apart by their path
    python = str(folder / "venv/bin/python")
    return running(python, environment=Release.shared(RELEASES[-1]).environment, plugin=plugin)


@pytest.mark.ci
def test_an_upgrade_from_the_last_release_under_load_loses_nothing(tmp_path: Path) -> None:
    plugin = Release.shared(RELEASES[-1]).folder / "tests/failures/plugin"
    with running_last_release(tmp_path, plugin) as world:
        loses_nothing(world, UpgradeFromRelease({}))


@pytest.mark.timeout(900)
def test_the_last_release_upgrades_under_load_rolls_back_and_upgrades_again(tmp_path: Path) -> None:
    plugin = Release.shared(RELEASES[-1]).folder / "tests/failures/plugin"
    with running_last_release(tmp_path, plugin) as world:
        loses_nothing(world, UpgradeAndRollBack({}))


@pytest.mark.timeout(600)
def test_a_cluster_of_an_older_release_upgrades_only_with_a_full_stop() -> None:
    older = Release.shared(RELEASES[-2])
    with running(environment=older.environment, plugin=older.folder / "tests/failures/plugin") as world:
        first = world.nodes["n1"]
        first.environment = {}
        assert "has not finished an upgrade" in first.run("upgrade", "--yes").stderr
        run(first, "down")
        assert "has not finished an upgrade" in first.run("up", "--detach").stderr
        first.environment = older.environment
        start(first)
        wait_for("all groups", world.in_full, 180)

        for node in world.nodes.values():
            run(node, "down")
            node.environment = {}
        with ThreadPoolExecutor() as pool:
            list(pool.map(start, world.nodes.values()))
        wait_for("all groups", world.in_full, 180)
        assert {stored_feature_level([node.folder]) for node in world.nodes.values()} == {OLDEST}


def test_states_work_during_and_after_an_upgrade(tmp_path: Path) -> None:
    game = plugin_folder(tmp_path / "game", "game", states.CASTLE)
    with running_last_release(tmp_path, game) as cluster, ExitStack() as stack:
        addresses = [f"{host}:{port}" for host, port in cluster.gateways]
        clients = [stack.enter_context(SyncClient(*addresses, user=name)) for name in "abcd"]
        worlds = [client.world("castle") for client in clients]
        for world in worlds:
            world.call("castle.follow", party=[each.me.id for each in worlds])
        states.play(worlds, 1)
        for number, node in enumerate(cluster.nodes.values(), 2):
            node.python = sys.executable
            upgrade(node, {})
            node.run("balance")  # gives each release a primary, unless its node has been starved of CPU
            states.play(worlds, number)
        plugin_folder(game, "game", states.CASTLE + states.SHOP, "1.1")
        run(node, "plugin", "reload", "game")  # the last release has game states too
        run(node, "upgrade", "--finish")
        states.play(worlds, 5)
        assert [client.call("shop.price")["result"] for client in clients] == [1] * 4


async def trade_during_upgrade(world: World, gate: Path) -> dict[str, Counter[str]]:
    """Let users of alternating groups pay each other in a ring, and return what each must have counted."""
    names = [name for prefix in "abc" for name in names_in_groups("user", prefix, world.groups)]
    expected = {name: Counter[str]() for name in names}
    gateways = [f"{host}:{port}" for host, port in world.gateways]

    async def pay(client: Client[Any], name: str, receiver: str) -> None:
        amount = 0
        while not upgrading.done():
            amount += 1
            try:
                await client.call("ledger.pay", to=f"user:{receiver}", amount=amount)
            except ClientError as error:
                assert error.code == "busy", error
            else:
                expected[name].update(paid=amount, timer=amount, returned=amount)
                expected[receiver].update(received=amount, called=amount)
        assert amount > 50, "too little load"

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(Client(*gateways, user=name)) for name in names]
        for name, client in zip(names, clients, strict=True):
            for amount in (1, 10, 100):
                await client.call("ledger.order", gate=str(gate), amount=amount)
                expected[name].update(delivered=amount)
        upgrading = asyncio.create_task(asyncio.to_thread(UpgradeFromRelease({}).strike, world))
        await asyncio.gather(upgrading, *map(pay, clients, names, [*names[1:], names[0]]))
    return expected


def test_pending_timers_jobs_and_loans_of_the_last_release_complete_once(tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    with running_last_release(tmp_path, ROOT / "tests/compatibility/ledger") as world, ExitStack() as stack:
        expected = asyncio.run(trade_during_upgrade(world, gate))
        readers = {name: stack.enter_context(login(world.gateways[0], name)) for name in expected}

        def counted() -> dict[str, dict[str, int]]:
            return {name: reader.good("ledger.read")["counts"] for name, reader in readers.items()}

        assert not any("delivered" in counts for counts in counted().values())
        gate.touch()
        until("the timers and jobs", lambda: counted() == expected, 120)
        assert counted() == expected
        assert not world.bugs()


@pytest.mark.timeout(600)
def test_an_upgrade_under_load_loses_nothing_and_can_be_rolled_back(world: World, tmp_path: Path) -> None:
    loses_nothing(world, Upgrade(make_next(tmp_path)))
    wait_for("the new format", lambda: {formats(node) for node in world.nodes.values()} == {NEXT_FORMAT})
    wait_for("the new schema", lambda: schema(world) == NEXT_SCHEMA)
    old = world.nodes["n3"]
    old.environment = {}
    assert "is too old for this cluster" in old.run("upgrade", "--yes").stderr
