"""Compares what dormant guests of the `trade` template cost in several source trees, on three nodes.

    .venv/bin/python scripts/bench/guests.py [--guests 1000000] TREE...

Each guest has a player, a streak, a standing and an expiry timer, which are copied into the archive in the
order of sign-ups. Prints a Markdown table, with ratios to the first tree:

* The CPU time of a cold start until every replica is ready, and the memory (PSS) after it. Both count all
  processes of the cluster, including PostgreSQL.
* The longest time that one of six players, who each make a call every 10 ms, waits for a reply: while nothing
  else happens, during `plugin reload`, during one whose migration is tested on every player, and after a
  SIGKILL of the primary's worker.

Nothing else should run meanwhile. Avoid 12:00 UTC, when the game gives every guest a gift.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import psutil
import psycopg
import side_by_side

from connserver.client import Client
from connserver.protocol.ids import named_id, object_id, partition_of, to_bigint
from connserver.protocol.packing import reusable_packer
from connserver.storage.embedded import embedded_dsn
from partition.objects.schema.kinds import NAME, TIMER
from partition.objects.tables.id_ranges import COUNTER, FIRST_LOCAL

GAME = "guests"
DAY_S = 86_400
PROBES, PROBE_INTERVAL_S, SETTLE_S = 6, 0.01, 3.0
SEEDED_LOCAL = 1 << 40
"""The first local id of the copied objects, far above those that the cluster allocates."""


def guest_objects(guests: int) -> Iterator[tuple[int, str, dict[str, Any]]]:
    """Yield the id, kind and fields of the objects that guests leave behind after one match."""
    rng, now = random.Random(1), time.time()
    for number in range(guests):
        name, seen = f"player-{rng.getrandbits(96):024x}", now - rng.uniform(0, 59 * DAY_S)
        user = named_id("user", name)
        near = object_id(partition_of(user), SEEDED_LOCAL + 2 * number)
        player = {"gold": 135, "ship": "skiff", "ships": ["skiff"], "rewarded_at": seen, NAME: name}
        yield user, "player", player
        yield near, "daily-streak", {"player": name, "last": seen, "until": seen + DAY_S, "count": 1}
        score = {"kept_until": 0.0, "season": seen, "epoch": 0, "score": 20, "time": seen, "sent_at": seen}
        standing = {**score, "previous": None, "prizes": {}, "awarded": "", NAME: name}
        yield named_id("week-standing", name), "week-standing", standing
        timer = {"target": user, "name": "account.unused", "method": f"{GAME}.account.unused"}
        yield near + 1, TIMER, {**timer, "due": seen + 60 * DAY_S, "arguments": {"active_at": seen}}


def seed(file: Path, objects: Iterable[tuple[int, str, dict[str, Any]]]) -> None:
    """Copy players' objects into the archive, for the cluster's next start."""
    with psycopg.connect(embedded_dsn(file.parent / "state" / GAME / "storage"), autocommit=True) as database:
        database.execute("ALTER TABLE objects DROP CONSTRAINT objects_pkey")  # rebuilding it is much faster
        with database.cursor().copy("COPY objects FROM STDIN (FORMAT BINARY)") as rows:
            rows.set_types(["int8", "text", "int4", "bytea"])
            pack = reusable_packer()
            for oid, kind, fields in objects:
                rows.write_row((to_bigint(oid), kind, 1, pack(fields)))
        database.execute("ALTER TABLE objects ADD PRIMARY KEY (oid)")
        database.execute(
            "INSERT INTO objects SELECT DISTINCT oid >> 48 << 48, %s::text, 1, %s::bytea FROM objects "
            "WHERE kind = 'player' ON CONFLICT DO NOTHING",
            (COUNTER, pack({"end": 2 * FIRST_LOCAL})),
        )
        database.execute("VACUUM ANALYZE objects")  # or autovacuum would run during the measurements


def reload(file: Path) -> None:
    with (file.parent / "plugin" / "main.py").open("a") as source:
        source.write("# a new version\n")
    side_by_side.cs_cluster(file, "plugin", "reload", GAME, "--yes")


def migrate(file: Path) -> None:
    source, began = file.parent / "plugin" / "players.py", time.monotonic()
    migration = 'plugin.migrate(Player, to=2, dropped=["nick"])\n'
    source.write_text(source.read_text().replace("user=True", "user=True, schema=2") + migration)
    reload(file)
    print(f"the reload with a migration took {time.monotonic() - began:.0f} s", file=sys.stderr)


async def longest_waits(folder: Path, port: int, events: dict[str, Callable[[], None]]) -> dict[str, float]:
    """Return the longest wait for a reply, in milliseconds, during each event and shortly after it."""
    longest = dict.fromkeys(events, 0.0)

    async def play(client: Client, name: str, event: asyncio.Future[None]) -> None:
        while not event.done():
            began = time.monotonic()
            await client.call("shop.board", ship="skiff")
            longest[name] = max(longest[name], 1000 * (time.monotonic() - began))
            await asyncio.sleep(PROBE_INTERVAL_S)

    async def cause(name: str) -> None:
        await asyncio.to_thread(events[name])
        await asyncio.sleep(SETTLE_S)

    async with contextlib.AsyncExitStack() as stack:
        clients = [
            Client(f"127.0.0.1:{port + at % 3}", keep=folder / f"key{at}", patience_s=60)
            for at in range(PROBES)
        ]
        for client in clients:
            await stack.enter_async_context(client)
        for name in events:
            event = asyncio.create_task(cause(name))
            await asyncio.gather(event, *(play(client, name, event) for client in clients))
    return longest


def measure(folder: Path, guests: int, port: int) -> dict[str, float]:
    """Create the game in this folder, and return its figures."""
    file = folder / "cluster.toml"
    side_by_side.cs_cluster(file, "new", str(folder), "--template", "trade")
    for at in range(3):
        file.write_text(file.read_text().replace(f":{9000 + at}", f":{port + at}"))
    with side_by_side.cluster(file):
        seed(file, guest_objects(guests))
    with side_by_side.cluster(file):
        status = side_by_side.healthy_status(file)
        pids = {(row["role"], row["node"]): row["pid"] for row in status["processes"] if row["pid"]}
        processes = set(map(psutil.Process, pids.values()))
        cpu_s = memory = 0.0
        for process in processes.union(*(parent.children(recursive=True) for parent in processes)):
            with contextlib.suppress(psutil.NoSuchProcess):
                cpu_s += sum(process.cpu_times()[:4])  # with ended children, such as PostgreSQL's sessions
                memory += process.memory_full_info().pss
        primary = pids["worker", status["groups"][0]["primary"]]
        events = {
            "Longest wait, undisturbed (ms)": lambda: None,
            "Longest wait in a reload (ms)": lambda: reload(file),
            "Longest wait in a reload with a migration (ms)": lambda: migrate(file),
            "Pause in a failover (ms)": lambda: os.kill(primary, signal.SIGKILL),
        }
        waits = asyncio.run(longest_waits(folder, port, events))
    return {"Memory (MiB)": memory / (1 << 20), "CPU time of a cold start (s)": cpu_s, **waits}


def main() -> None:
    """Measure each tree, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="+", type=Path, metavar="TREE")
    parser.add_argument("--guests", type=int, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--port", type=int, default=9_800)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    results = []
    for tree in options.trees:
        side_by_side.use_source(tree.resolve())
        with tempfile.TemporaryDirectory(prefix="cs-guests-") as name:
            Path(name).chmod(0o711)  # under root, PostgreSQL runs as another user
            results.append(measure(Path(name, GAME), options.guests, options.port))
        print(tree, results[-1], file=sys.stderr, flush=True)
    print(f"| {options.guests:,} guests | {' | '.join(map(str, options.trees))} |")
    print("|---" * (1 + len(results)) + "|")
    for title, first in results[0].items():
        others = [f"{result[title]:,.0f} ({result[title] / first:.2f})" for result in results[1:]]
        print("|", " | ".join([title, f"{first:,.0f}", *others]), "|")


if __name__ == "__main__":
    main()
