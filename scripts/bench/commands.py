"""Times the everyday commands of `cs-cluster`, and the requests of the console's pages, in a large game.

    .venv/bin/python scripts/bench/commands.py [--players 100000] [--only REGEX] TREE...

The game is the `trade` template on one node, with the history, SQL views and continuous backups. Each player
has the objects of a guest (see guests.py), an account, a profile, two ledger entries and three changes in the
history. The first tree's cluster is filled with them once, and takes a full backup. Every tree then starts
from a copy of that state, and runs each command once, in the listed order.

Prints a Markdown table. A cell has three times in seconds:

* The CPU time of the command, with the programs that it waits for.
* The CPU time of all other processes meanwhile: the cluster, PostgreSQL, the console and detached tasks.
* The wall time, which is meaningful only if nothing else runs.

With --only, `backup check` needs the row before it, which writes its file.

It needs Linux, and trees that take backups by default, which 0.9.0 does not.
Avoid 12:00 UTC, when the game gives every player a gift.
"""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import json
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import guests
import msgspec
import psutil
import psycopg
import side_by_side

from connserver.protocol.ids import named_id, object_id, partition_of
from connserver.storage.embedded import embedded_dsn
from partition.features.ledger.entries import SETTLED, Details, Entry, entry_ids, slot_of_fact
from partition.objects.schema.kinds import NAME, TIMER

PR_SET_CHILD_SUBREAPER = 36
IDLE_CORES = 0.15
CONFIG = """
cluster = {{ name = "{name}", partition_groups = 1 }}
nodes = [{{ name = "n1", gateways = ["127.0.0.1:{port}"] }}]
auth = {{ provider = "plugin" }}
storage = {{ history_days = 7, sql_views = true }}
limits = {{ worker_memory_mb = 2048 }}
plugins = [{{ path = "plugin" }}]
"""
ADD_HISTORY = """
INSERT INTO history
SELECT oid, 0, step, 0, (lpad(to_hex((extract(epoch FROM at) * 1000)::bigint), 12, '0') || '7' ||
    left(md5(oid::text || step), 19))::uuid, 0, at, oid, '', 'shop.buy', kind, schema, data, NULL
FROM objects, generate_series(1, 3) AS step, LATERAL (SELECT now() - (4 - step) * interval '10 min') AS t (at)
WHERE kind = 'player'
"""
"""An action's ID is a UUID of version 7, which begins with its time."""
PAGES: dict[str, dict[str, dict[str, str]]] = {
    "overview": {"live": {}, "operator.history": {}},
    "players": {"user.list": {}},
    "player search": {"user.list": {"search": "captain 77"}},
    "player": {
        "user.show": {"user": "{user}"},
        "user.payments": {"user": "{user}"},
        "user.history": {"user": "{user}"},
        "ledger.list": {"user": "{user}"},
    },
    "moderation": {"user.reports": {}},
    "ledger": {"ledger.list": {}},
    "rooms and worlds": {"room.list": {}, "zone.list": {}},
    "objects": {"kind.list": {}, "object.list": {"kind": "player"}},
    "object": {"object.get": {"oid": "user:{user}"}, "object.history": {"oid": "user:{user}"}},
    "SQL": {"sql.views": {}, "sql.query": {"query": "select * from player limit 100"}},
    "plugins": {"plugin.list": {}},
    "failures": {"call.list": {}, "call.list_waiting": {}, "incident.list": {}},
    "capacity": {"resources": {}, "method.list": {}},
    "backups and logs": {"backup.list": {}, "logs": {}},
}
COMMANDS = (
    "status",
    "logs",
    "check",
    "room list",
    "session list",
    "parked list",
    "ledger list --user {user}",
    "sql 'select sum(gold) from player'",
    "object list --kind player",
    "object list --search 'captain 77'",
    "object show user:{user}",
    "object history user:{user}",
    """object put user:{user} '{{"gold": 7}}'""",
    "user list",
    "user list --search 'captain 77'",
    "user show account7",
    "user history account7",
    "user export account7",
    "user ban account7",
    "user unban account7",
    "user reset-password account8",
    "undo --user account7 --since 2h --dry-run",
    "user delete account9 --yes",
    "plugin reload guests --yes",
    "backup list",
    "backup {file}",
    "backup check {file}",
    "user show account7 --at {moment}",
    "object show user:{user} --at {moment}",
    "object list --kind player --at {moment}",
    "restore --at {moment} --dry-run",
    "restore --at {moment} --yes",
    "down",
    "up --detach",
)


def player_objects(players: int) -> Iterator[tuple[int, str, dict[str, Any]]]:
    """Yield the id, kind and fields of the objects of registered players."""
    rng = random.Random(1)
    number = 0
    for oid, kind, fields in guests.guest_objects(players):
        if kind != TIMER:  # only guests expire
            yield oid, kind, fields
        if kind != "player":
            continue
        user = fields[NAME]
        account = f"account{number}"
        account_id = named_id("account-name", account)
        near = object_id(partition_of(oid), 2 * guests.SEEDED_LOCAL + 2 * number)
        record = {"player": user, "name": account, "browsers": [user], "identities": [], "links": {}}
        yield near, "account-record", record
        card = {"player": user, "name": f"Captain {number}", "listed_as": f"Captain {number}"}
        yield near + 1, "profile-card", card
        scheme = f"$argon2id$v=19$m=19456,t=2,p=1${rng.getrandbits(88):022x}"
        password = {"player": user, "proof": rng.randbytes(32), "scheme": scheme, NAME: account}
        yield account_id, "account-name", password
        yield access_entry(oid, user, "account devices", record)
        yield access_entry(account_id, account, "password", password)
        number += 1


def access_entry(target: int, name: str, reference: str, arguments: Any) -> tuple[int, str, dict[str, Any]]:
    """Return a ledger entry like those of a registration."""
    slot = slot_of_fact(partition_of(target), target, "access", reference)
    packed = Details(f"{guests.GAME}.account.restore-access", arguments).pack()
    entry = Entry(
        key=slot.key,
        at=time.time(),
        type="access",
        source="game",
        target=target,
        name=name,
        reference=reference,
        packed=packed,
    )
    return entry_ids(slot)[0], SETTLED, msgspec.to_builtins(entry, builtin_types=[bytes])


def populate(file: Path, players: int, port: int) -> None:
    """Create the game, and stop it once it has a full backup of its players."""
    state = file.parent / "state" / guests.GAME
    side_by_side.cs_cluster(file, "new", str(file.parent), "--template", "trade")
    file.write_text(CONFIG.format(name=guests.GAME, port=port))
    with side_by_side.cluster(file):
        guests.seed(file, player_objects(players))
        with psycopg.connect(embedded_dsn(state / "storage"), autocommit=True) as database:
            database.execute(ADD_HISTORY)
            database.execute("VACUUM ANALYZE history")
    shutil.rmtree(state / "backups.d", ignore_errors=True)  # they lack the players
    with side_by_side.cluster(file):
        while not any(state.glob("backups.d/*/*.base")):
            time.sleep(0.5)


def descendants_cpu_s() -> float:
    """Return the CPU time of all processes that this one has started, directly or not."""
    total = sum(os.times()[2:4])
    for process in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def await_idle() -> None:
    """Wait until the cluster has finished the work that the last command has left behind."""
    while True:
        before = descendants_cpu_s()
        time.sleep(0.3)
        if descendants_cpu_s() - before < 0.3 * IDLE_CORES:
            return


def timed(action: Callable[[], object]) -> str:
    """Run an action in an idle cluster, and return its cell of the table."""
    await_idle()
    total_before = descendants_cpu_s()
    before = os.times()
    action()
    after = os.times()
    command_s = sum(after[2:4]) - sum(before[2:4])
    others_s = descendants_cpu_s() - total_before - command_s
    return f"{command_s:.2f} + {abs(others_s):.2f} ({after.elapsed - before.elapsed:.2f})"


def post(origin: str, session_pass: str, operation: str, arguments: dict[str, str]) -> Any:
    """Make a request as the console's page does."""
    headers = {
        "Content-Type": "application/json",
        "Origin": origin,
        "Authorization": f"Bearer {session_pass}",
    }
    request = urllib.request.Request(f"{origin}/api/{operation}", json.dumps(arguments).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)["result"]


def backup_steps(file: Path) -> set[Path]:
    """Return the increments that the continuous backup has written."""
    return set(file.parent.glob("state/*/backups.d/*/*.step"))


def measure(file: Path, only: str) -> dict[str, str]:
    """Return the cell of each page and command whose title matches a regular expression."""
    run = partial(side_by_side.cs_cluster, file)
    with side_by_side.cluster(file):
        user = json.loads(run("user", "show", "account7", "--json"))["player"]["user"]
        origin, token = json.loads(run("console", "--json"))["address"].split("/#token=")
        session_pass = post(origin, "", "login", {"token": token})["pass"]
        with (file.parent / "plugin" / "main.py").open("a") as source:
            source.write("# a new version, for the reload\n")
        moment = datetime.now(UTC).isoformat(timespec="seconds")
        # The moment must not be the newest one, which is easier to read.
        run("user", "mute", user)
        steps = backup_steps(file)
        run("user", "unmute", user)
        while backup_steps(file) == steps:
            time.sleep(0.2)

        def load_page(requests: dict[str, dict[str, str]]) -> None:
            for operation, arguments in requests.items():
                filled = {name: value.format(user=user) for name, value in arguments.items()}
                post(origin, session_pass, operation, filled)

        actions: dict[str, Callable[[], object]] = {}
        for page, requests in PAGES.items():
            actions[f"Console: {page}"] = partial(load_page, requests)
        for command in COMMANDS:
            line = command.format(user=user, moment=moment, file=file.with_name("game.backup"))
            actions[f"`{command}`"] = partial(run, *shlex.split(line))
        cells = {}
        for title in filter(re.compile(only).search, actions):
            cells[title] = timed(actions[title])
            print(title, cells[title], file=sys.stderr)
        return cells


def main() -> None:
    """Measure each tree, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="+", type=Path, metavar="TREE")
    parser.add_argument("--players", type=int, default=100_000, help="default: %(default)s")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    parser.add_argument("--port", type=int, default=9_740)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # Detached processes become children of this one, so their CPU time counts even after they have ended.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    results = []
    with tempfile.TemporaryDirectory(prefix="cs-commands-") as name:
        Path(name).chmod(0o711)  # under root, PostgreSQL runs as another user
        game = Path(name, guests.GAME)
        populated = Path(name, "populated")
        side_by_side.use_source(options.trees[0].resolve())
        populate(game / "cluster.toml", options.players, options.port)
        game.rename(populated)
        for tree in options.trees:
            side_by_side.use_source(tree.resolve())
            subprocess.run(["cp", "--archive", populated, game], check=True)  # it keeps the files' owners
            results.append(measure(game / "cluster.toml", options.only))
            shutil.rmtree(game)
    print(f"| {options.players:,} players | {' | '.join(map(str, options.trees))} |")
    print("|---" * (1 + len(results)) + "|")
    for title in results[0]:
        print("|", " | ".join([title, *(result[title] for result in results)]), "|")


if __name__ == "__main__":
    main()
