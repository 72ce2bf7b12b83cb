"""Measures what continuous backups cost, and what a dead disk loses. Prints a table as Markdown.

    .venv/bin/python scripts/bench/dead_disk.py [--traders 300] [--seconds 120] [--s3-rclone PATH]

Two clusters with three nodes and two groups run at the same time, so that noise affects both alike. One has
`continuous = false`. In each, every trader makes the same transactions (traders/), on average one in five
seconds. Backups go to `rclone serve s3`, which needs rclone 1.65 or later, through a relay that counts.

Just before an upload is due, the continuous cluster is killed and its state is deleted. It is then restored
from the bucket, and compared with the replies that the traders have received.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import msgpack
import psutil
from side_by_side import cs_cluster, healthy_status

from connserver.admin.backup.job.continuous import STEP_INTERVAL_S
from connserver.client import Client
from connserver.storage.increment_file import DamagedFile, read_increment
from connserver.storage.lock import LOCK_FILE, holder

PLUGIN = Path(__file__).resolve().parent / "traders"
GOLD = 1_000
DAY_S = 86_400
POLL_INTERVAL_S = 0.1
TIMEOUT_S = 120
CLUSTER = """
[cluster]
name = "traders"
partition_groups = 2
[[plugins]]
path = "plugin"
[limits]
connections_per_address = 20_000
[backup]
every_hours = 24
continuous = {continuous}
copy_to = "offsite:bucket/{name}"
rclone_config_file = "rclone.secret"
{nodes}
"""
RCLONE = """
[offsite]
type = s3
provider = Other
access_key_id = benchmark
secret_access_key = benchmark
endpoint = http://127.0.0.1:{port}
"""


def report(measurement: str, result: str) -> None:
    print(f"| {measurement} | {result} |", flush=True)


async def wait_for(what: str, condition: Callable[[], object]) -> None:
    print(f"waiting for {what}", file=sys.stderr, flush=True)
    async with asyncio.timeout(TIMEOUT_S):
        while not condition():
            await asyncio.sleep(POLL_INTERVAL_S)


def cpu_seconds(root: psutil.Process) -> float:
    """The CPU time of a process and its descendants, including those that have exited."""
    total = 0.0
    for process in (root, *root.children(recursive=True)):
        with contextlib.suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


class Bucket:
    """Observes the uploads. `steps` has the arrival of each step, and the time of its newest trade."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder = folder
        self.requests: Counter[str] = Counter()
        self.sent_bytes = 0
        self.steps: dict[Path, tuple[float, float]] = {}
        self._port = port

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, server = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(
            self._copy(reader, server, counts=True), self._copy(replies, writer, counts=False)
        )

    async def _copy(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, counts: bool
    ) -> None:
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if counts:
                    self.sent_bytes += len(data)
                    self.requests.update(map(bytes.decode, re.findall(rb"^([A-Z]+) /\S* HTTP/", data)))
                writer.write(data)
                await writer.drain()

    async def watch(self) -> None:
        while True:
            for file in sorted(set(self.folder.glob("*/*.step")) - self.steps.keys()):
                with contextlib.suppress(DamagedFile):  # it is still being uploaded
                    _, rows = read_increment(file)
                    players = (msgpack.unpackb(data) for _, kind, _, data in rows if kind == "player")
                    newest = max((player.get("traded_at", 0) for player in players), default=0)
                    self.steps[file] = time.time(), newest
            await asyncio.sleep(POLL_INTERVAL_S)

    async def next_step(self) -> None:
        count = len(self.steps)
        await wait_for("an upload", lambda: len(self.steps) > count)

    def worst_lag(self, since: float) -> float:
        pairs = itertools.pairwise(self.steps.values())
        return max(arrival - newest for (_, newest), (arrival, _) in pairs if arrival > since and newest)


class Game:
    """A cluster and its traders. `replies` has the time of each trader's acknowledged trades."""

    def __init__(self, folder: Path, port: int, s3_port: int, traders: int, *, continuous: bool) -> None:
        self.file = folder / "cluster.toml"
        self.replies: dict[str, list[float]] = {f"trader{number}": [] for number in range(traders)}
        self._gateways = [f"127.0.0.1:{port + at}" for at in range(3)]
        shutil.copytree(PLUGIN, folder / "plugin")
        nodes = (
            f'[[nodes]]\nname = "n{at}"\ngateways = ["{each}"]' for at, each in enumerate(self._gateways, 1)
        )
        self.file.write_text(
            CLUSTER.format(continuous=json.dumps(continuous), name=folder.name, nodes="\n".join(nodes))
        )
        (folder / "rclone.secret").touch(0o600)
        (folder / "rclone.secret").write_text(RCLONE.format(port=s3_port))

    async def command(self, *words: str) -> str:
        return await asyncio.to_thread(cs_cluster, self.file, *words)

    async def start(self) -> list[Client]:
        await self.command("up", "--detach")
        status = await asyncio.to_thread(healthy_status, self.file)
        self.supervisor = holder(self.file.parent / "state/traders" / LOCK_FILE)
        (self.job,) = (psutil.Process(row["pid"]) for row in status["processes"] if row["role"] == "backup")
        if not any(child.name() == "postgres" for child in self.supervisor.children(recursive=True)):
            raise RuntimeError("PostgreSQL is not among the measured processes")
        clients = []
        for name, gateway in zip(self.replies, itertools.cycle(self._gateways)):
            clients.append(await Client(gateway, user=name).open())
            await clients[-1].call("traders.stock", gold=GOLD)
        return clients

    async def trade(self, client: Client) -> None:
        choices = random.Random(client.user)
        others = [name for name in self.replies if name != client.user]
        while True:
            await asyncio.sleep(choices.uniform(1, 9))
            payee = f"user:{choices.choice(others)}"
            await client.call("traders.trade", payee=payee, gold=choices.randint(1, 50), sent_at=time.time())
            self.replies[client.user].append(time.time())

    def destroy(self) -> None:
        processes = [self.supervisor, *self.supervisor.children(recursive=True)]
        # All are stopped first, so that none can react to the end of another.
        for number, process in itertools.product((signal.SIGSTOP, signal.SIGKILL), processes):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(number)
        psutil.wait_procs(processes, timeout=5)
        shutil.rmtree(self.file.parent / "state")


async def measure_cost(game: Game, baseline: Game, bucket: Bucket, seconds: float) -> None:
    await wait_for("the full backup", lambda: any(bucket.folder.glob("*/*.base")))
    await wait_for("the other full backup", lambda: any(bucket.folder.parent.glob("baseline/*.backup")))
    await bucket.next_step()
    await asyncio.sleep(STEP_INTERVAL_S / 2)  # so that no upload straddles an end of the period
    roots = (game.supervisor, baseline.supervisor, game.job)
    before = [cpu_seconds(root) for root in roots]
    began = time.time()
    bucket.requests.clear()
    bucket.sent_bytes = 0
    print(f"measuring for {seconds:g} s", file=sys.stderr, flush=True)
    await asyncio.sleep(seconds)
    used, usual, job = (cpu_seconds(root) - start for root, start in zip(roots, before, strict=True))
    trades = (sum(at > began for times in each.replies.values() for at in times) for each in (game, baseline))
    periods = DAY_S / seconds
    stored = sum(file.stat().st_size for file, (arrival, _) in bucket.steps.items() if arrival > began)
    print(f"| {len(game.replies)} traders, {seconds:g} s | |\n|---|---|")
    report("Trades: continuous / not", " / ".join(f"{count:,}" for count in trades))
    report("CPU time: continuous / not", f"{used:.2f} / {usual:.2f} s ({100 * (used / usual - 1):+.1f} %)")
    report("Of that, the backup job and rclone", f"{job:.2f} s")
    report(
        "Steps per day: stored / sent",
        f"{stored * periods / 1e6:,.0f} / {bucket.sent_bytes * periods / 1e6:,.0f} MB",
    )
    report(
        "Requests per day",
        ", ".join(f"{count * periods:,.0f} {verb}" for verb, count in bucket.requests.items()),
    )
    report("Greatest age of the bucket's newest trade", f"{bucket.worst_lag(began):.1f} s")


async def measure_loss(game: Game, died_at: float) -> None:
    began = time.monotonic()
    game.file.with_name("local.toml").write_text('runs_as = "production"')
    await game.command("up", "--from", "offsite:bucket/game", "--detach", "--yes")
    report("Time to restore from the bucket", f"{time.monotonic() - began:.1f} s")
    await asyncio.to_thread(healthy_status, game.file)
    page = json.loads(await game.command("object", "list", "--kind=player", "--limit=1000", "--json"))
    players = {row["name"]: row["fields"] for row in page["objects"]}
    lost = [at for name, times in game.replies.items() for at in times[players[name].get("trades", 0) :]]
    report("Lost with the disk", f"{died_at - min(lost, default=died_at):.1f} s, {len(lost):,} trades")
    gold = sum(player.get("gold", 0) for player in players.values())
    report("Gold: before / after", f"{GOLD * len(game.replies):,} / {gold:,}")
    if gold != GOLD * len(game.replies):
        raise RuntimeError("the gold was not conserved")


async def measure(game: Game, baseline: Game, bucket: Bucket, options: argparse.Namespace) -> None:
    async with await asyncio.start_server(bucket.relay, "127.0.0.1", options.port + 1):
        clients = {each: await each.start() for each in (baseline, game)}
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(bucket.watch())]
            for each, traders in clients.items():
                tasks += [group.create_task(each.trade(client)) for client in traders]
                await asyncio.sleep(1)  # or the same trades of both games would always compete
            await measure_cost(game, baseline, bucket, options.seconds)
            await bucket.next_step()
            await asyncio.sleep(STEP_INTERVAL_S - 0.5)
            died_at = time.time()
            game.destroy()
            for task in tasks:
                task.cancel()
        # A client that stayed would resend its last call to the restored game.
        await asyncio.gather(*(client.close() for traders in clients.values() for client in traders))
        await baseline.command("down")
        await measure_loss(game, died_at)


@contextlib.contextmanager
def s3_server(rclone: str, folder: Path, port: int) -> Iterator[None]:
    usage = subprocess.run([rclone, "serve", "s3", "--help"], check=False, capture_output=True)
    if b"--auth-key" not in usage.stdout:
        sys.exit(f"{rclone} cannot serve S3; pass rclone 1.65 or later as --s3-rclone")
    (folder / "bucket").mkdir(parents=True)
    command = [
        rclone,
        "serve",
        "s3",
        f"--addr=127.0.0.1:{port}",
        "--auth-key=benchmark,benchmark",
        "-q",
        folder,
    ]
    with subprocess.Popen(command) as server:
        try:
            yield
        finally:
            server.kill()


def main() -> None:
    """Measure, and print each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--traders", type=int, default=300, help="at most 1,000; default: %(default)s")
    parser.add_argument("--seconds", type=float, default=120, help="a multiple of 10; default: %(default)s")
    parser.add_argument("--s3-rclone", default="rclone", help="the program that serves the bucket")
    parser.add_argument("--port", type=int, default=9_870, help="the first of eight; default: %(default)s")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ.pop("AWS_CA_BUNDLE", None)  # older rclone fails with it, and this bucket has no TLS
    port = options.port
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="cs-disk-")))
        folder.chmod(0o711)  # under root, PostgreSQL runs as another user
        stack.enter_context(s3_server(options.s3_rclone, folder / "s3", port))
        game = Game(folder / "game", port + 2, port + 1, options.traders, continuous=True)
        baseline = Game(folder / "baseline", port + 5, port, options.traders, continuous=False)
        for each in (game, baseline):
            stack.callback(cs_cluster, each.file, "down", check=False)
        asyncio.run(measure(game, baseline, Bucket(folder / "s3/bucket/game", port), options))


if __name__ == "__main__":
    main()
