"""The bank test on three real nodes: reads, SQL snapshots and a restored backup all have the same total."""

import asyncio
import os
import signal
import time
from contextlib import AsyncExitStack, suppress
from random import Random

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from psycopg.rows import dict_row

from connserver.client import Client
from connserver.errors import ClientError
from tests.failures import restoring
from tests.failures.bank_history import KINDS, TOTAL, USERS, History, audit, write_game
from tests.failures.nodes import START_S, new_world
from tests.support.cluster import wait_for

pytestmark = pytest.mark.integration

OPEN_ORDERS = 10
ORDER_S = 0.02
"""The first interval between orders. It grows, or a long run would make the ledgers too large to borrow."""
ACCOUNTS = " UNION ALL ".join(
    f"SELECT {'entity_id' if kind in ('hero', 'mule') else 'oid'} AS id, gold, savings, ledger, estates, "
    f"as_of FROM world.cs_snapshot, world.{kind}"
    for kind in KINDS
)


class Bank:
    """The customers, and an auditor of the SQL views."""

    def __init__(self, world):
        self.world, self.random = world, Random(1)
        self.clients, self.avatars, self.snapshots = {}, {}, set()

    async def run(self, disturb):
        """Place orders until `disturb` returns, and wait for their results."""
        async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
            owned = {}
            for user in USERS:
                client = self.clients[user] = await stack.enter_async_context(connect(self.world, user))
                self.avatars[user] = await client.world("realm", chunks=False)
                await client.join("hall")
                owned[user] = (await client.call("bank.open"))["accounts"]
            (hall,) = (await client.call("hall.alone", room="hall", key="", action="read"))["seen"]
            self.history = History(self.random, time.monotonic, owned, hall)
            self.history.loot_chance = 0.01
            await asyncio.to_thread(wait_for, "all accounts in SQL", self._has_all_accounts, START_S)
            listeners = [tasks.create_task(self._listen(client)) for client in self.clients.values()]
            listeners.append(tasks.create_task(self._audit()))
            load = tasks.create_task(self._play(tasks))
            await asyncio.to_thread(disturb)
            load.cancel()
            await asyncio.to_thread(self.wait_for_open_orders)
            for task in listeners:
                task.cancel()

    async def _play(self, tasks):
        while True:
            await asyncio.sleep(ORDER_S * (1 + len(self.history.orders) / 1000))
            user = self.random.choice(USERS)
            if len(self.history.open) < OPEN_ORDERS:
                tasks.create_task(self._place(self.history.next_order(user)))
            if self.random.random() < 0.3:
                method, fields = self.history.next_input()
                self.avatars[user].input(method, **fields)

    async def _place(self, order):
        try:
            reply = await self.clients[order.user].call(order.method, **order.fields)
        except ClientError as error:
            reply = error.fields()
        self.history.on_reply(order.key, reply)

    async def _listen(self, client):
        async for event in client.events():
            self.history.on_result(event.fields["key"], event.fields["result"])

    async def _audit(self):
        while True:
            await asyncio.to_thread(self.read_snapshot)
            await asyncio.sleep(0.3)

    def _has_all_accounts(self):
        return total_of(query_if_built(self.world.database.dsn)) == TOTAL

    def read_snapshot(self):
        rows = query(self.world.database.dsn)
        assert total_of(rows) == TOTAL
        accounts = {row["id"]: row for row in rows}
        audit(accounts)
        self.snapshots.add(rows[0]["as_of"])
        return accounts

    def wait_for_open_orders(self):
        """Wait until the orders that are open now have their results, and a snapshot has their changes."""
        orders = [*self.history.open.values()]
        wait_for("results", lambda: all(order.result for order in orders), START_S)
        ended = time.time()
        # The first later snapshot may be of a round that had begun before.
        wait_for("snapshots", lambda: sum(at.timestamp() > ended for at in [*self.snapshots]) > 1, START_S)

    def wait_for_progress(self):
        reads, snapshots = self.history.full_reads + 3, len(self.snapshots) + 1
        wait_for("reads of all accounts", lambda: self.history.full_reads >= reads, START_S)
        wait_for("another snapshot", lambda: len(self.snapshots) >= snapshots, START_S)


def connect(world, user):
    return Client(*(f"{host}:{port}" for host, port in world.gateways), user=user)


def query(dsn):
    with psycopg.connect(dsn, row_factory=dict_row) as connection:
        return connection.execute(ACCOUNTS).fetchall()


def query_if_built(dsn):
    with suppress(psycopg.errors.UndefinedTable):
        return query(dsn)
    return []


def total_of(rows):
    return sum(row["gold"] + row["savings"] for row in rows)


async def check_restored(world, dsn, hall):
    """Check the total in SQL, and in a transaction, which needs the loans in the backup to have ended."""
    rows = wait_for("the restored views", lambda: query_if_built(dsn), START_S)
    ledgers = audit({row["id"]: row for row in rows})
    assert total_of(rows) == TOTAL and all(ledgers.values())
    async with connect(world, USERS[0]) as client:
        others = [row["id"] for row in rows if row["id"] != hall]
        await client.call("bank.post", target=hall, others=others, key="restored", action="read")
        async for event in client.events():
            if event.fields["key"] == "restored":
                break
    assert sum(balance for _, balance in event.fields["result"]["seen"].values()) == TOTAL


@pytest.mark.timeout(900)
def test_the_total_never_changes_and_every_acknowledged_order_is_stored_once(tmp_path):
    game = write_game(tmp_path / "bank", 1)
    with new_world(groups=2, plugin=game) as world:
        world.file.write_text(world.file.read_text().replace("[storage]", "[storage]\nsql_views = true"))
        bank, backup = Bank(world.up()), world.folder / "bank.dump"

        def command(*arguments):
            done = world.nodes["n1"].run(*arguments)
            assert done.returncode == 0, done.stderr
            bank.wait_for_progress()

        def kill_worker(group):
            primary = wait_for("a primary", lambda: world.primaries().get(group), START_S)
            os.kill(world.living(f"w-{primary}-{group}"), signal.SIGKILL)
            bank.wait_for_progress()
            wait_for("all groups", world.in_full, START_S)

        def disturb():
            kill_worker(0)
            write_game(game, 2)
            command("plugin", "reload", "bank")
            command("group", "split", "0", "--yes")
            kill_worker(2)
            node = world.nodes[wait_for("a primary", lambda: world.primaries().get(1), START_S)]
            for process in node.processes():
                with suppress(ProcessLookupError):
                    os.kill(process.pid, signal.SIGKILL)
            node.kill()
            world.up()
            write_game(game, 3)
            command("plugin", "reload", "bank")
            bank.history.loot_chance = 0  # the accounts of the restored cluster must stay the same
            bank.wait_for_open_orders()
            command("backup", str(backup))
            kill_worker(1)

        asyncio.run(bank.run(disturb))
        bank.history.check(bank.read_snapshot())
        assert not world.bugs()
        world.kill_all([process for node in world.nodes.values() for process in node.processes()])
        with restoring.restored(world, backup) as restored:
            asyncio.run(
                check_restored(
                    restored, make_conninfo(world.database.dsn, dbname=backup.stem), bank.history.hall
                )
            )
        print(f"{len(bank.snapshots)} snapshots, {dict(bank.history.counts())}")
