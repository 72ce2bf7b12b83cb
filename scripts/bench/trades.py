"""Compares transactions with the same trades written with `then`, on three nodes, and prints Markdown tables.

    .venv/bin/python scripts/bench/trades.py [--only small,large,single,bank,flood] [--groups 1,2]

The game is bazaar/. With two groups, the parties of a purchase are always in different groups.

* `small`, `large`: all players buy from each other, 32 at a time. Each has a bag and a map of offers, both
  with 10 or with 1,000 entries. A purchase changes the seller's map, and the buyer's map and bag.
* `single`: repeats those two with one purchase at a time, so that nothing is batched.
* `bank`: the players of all groups pay one bank, 32 at a time.
* `flood`: 32 players at a time pay one victim, who alternates between a stored call and a transaction.

The variants of a load take turns, so that all see the same machine. CPU time is that of all gateways,
workers, gossip processes and PostgreSQL. The run fails if a trade is refused, or if gold or items are lost.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import side_by_side

from connserver.client import Client
from connserver.devtools.bench.cost import ServerProcesses
from connserver.protocol.ids import even_groups, format_oid, named_id

PLUGIN = Path(__file__).resolve().parent / "bazaar"
LOADS = ("small", "large", "single", "bank", "flood")
PLAYERS, AT_ONCE = 400, 32
GOLD, PRICE = 1_000_000, 3
WARM_UP_S, PROBE_INTERVAL_S = 0.4, 0.01
PURCHASES = {"`then`": "bazaar.buy_then", "transaction": "bazaar.buy"}
DEPOSITS = {"`then`": "bazaar.pay_then", "bank as `me`": "bazaar.pay_there", "bank borrowed": "bazaar.pay"}
FLOODS = {"`then`": "bazaar.pay_then", "transactions": "bazaar.pay"}
CLUSTER = """
[cluster]
name = "trades"
partition_groups = {groups}
[[plugins]]
path = "plugin"
[limits]
messages_per_s = 1_000_000
connections_per_address = 20_000
{nodes}
"""

Trade = Callable[[str], Awaitable[object]]
"""Makes the next trade with a method."""


@dataclass
class Player:
    """A client, with the items that it has on offer and the `latest` one in its bag."""

    client: Client
    ref: str
    offers: list[str] = field(default_factory=list)
    latest: str = ""


@dataclass
class Sample:
    """The totals of one variant's turns."""

    seconds: float = 0.0
    cpu_s: float = 0.0
    waits: list[float] = field(default_factory=list)

    @property
    def cpu_ms(self) -> float:
        return 1000 * self.cpu_s / len(self.waits)

    @property
    def rate(self) -> str:
        return f"{len(self.waits) / self.seconds:,.0f}"


def latency(waits: list[float]) -> str:
    ordered = sorted(waits)
    return " / ".join(f"{1000 * ordered[int(len(ordered) * share)]:.1f}" for share in (0.5, 0.99)) + " ms"


async def timed(call: Awaitable[object]) -> float:
    began = time.monotonic()
    await call
    return time.monotonic() - began


def print_row(*cells: object) -> None:
    print("| " + " | ".join(map(str, cells)) + " |", flush=True)


def print_header(*titles: str) -> None:
    print_row(*titles)
    print("|---" * len(titles) + "|")


class Market:
    """The players of a cluster. Those at even and at odd positions are in different halves of it."""

    def __init__(self, players: list[Player]) -> None:
        self._players = players
        self._random = random.Random(1)
        self._pairs = self._shuffled_pairs()
        self._payers = itertools.cycle(players[2:])
        self._entries = 0

    def _shuffled_pairs(self) -> Iterator[tuple[Player, Player]]:
        """Yield buyers and sellers. In each round, everyone buys once and sells once."""
        while True:
            even, odd = (self._random.sample(self._players[half::2], PLAYERS // 2) for half in (0, 1))
            yield from zip(self._players, itertools.chain(*zip(odd, even, strict=True)), strict=True)

    async def stock(self, entries: int) -> None:
        self._entries = entries
        for number, player in enumerate(self._players):
            items = [f"item{2 * entries * number + at}" for at in range(2 * entries)]
            player.offers, player.latest = items[:entries], items[-1]
            goods = {"offers": player.offers, "bag": items[entries:]}
            await player.client.call("bazaar.stock", gold=GOLD, price=PRICE, **goods)
        for _ in range(PLAYERS // AT_ONCE + 1):  # an object's first change is slower than the others
            await asyncio.gather(*(self.buy("bazaar.buy") for _ in range(AT_ONCE)))

    async def buy(self, method: str) -> None:
        buyer, seller = next(self._pairs)
        item = seller.offers.pop(self._random.randrange(len(seller.offers)))
        await buyer.client.call(method, seller=seller.ref, item=item, price=PRICE)
        buyer.offers.append(buyer.latest)
        buyer.latest = item

    async def pay(self, method: str) -> None:
        """Pay the first player, who is the bank or the victim."""
        await next(self._payers).client.call(method, payee=self._players[0].ref, price=PRICE)

    async def probe(self) -> tuple[float, float]:
        """Return how long the victim waits for a stored call, and for a transaction."""
        victim, friend = self._players[:2]
        await asyncio.sleep(PROBE_INTERVAL_S)
        plain = await timed(victim.client.call("bazaar.tidy"))
        await asyncio.sleep(PROBE_INTERVAL_S)
        return plain, await timed(victim.client.call("bazaar.pay", payee=friend.ref, price=PRICE))

    async def audit(self) -> None:
        counts = await asyncio.gather(*(player.client.call("bazaar.count") for player in self._players))
        for name, each in (("gold", GOLD), ("items", 2 * self._entries)):
            if (total := sum(count[name] for count in counts)) != PLAYERS * each:
                raise RuntimeError(f"the players have {total} {name} instead of {PLAYERS * each}")


@dataclass
class Bench:
    """Measures the loads on one cluster."""

    market: Market
    servers: ServerProcesses
    groups: int
    options: argparse.Namespace

    async def run(self) -> None:
        market, only = self.market, self.options.only
        for load, entries in (("large", 1_000), ("small", 10)):
            if load == "small" or load in only:
                await market.stock(entries)
            if load in only:
                await self._compare(f"{entries:,} entries", market.buy, PURCHASES, AT_ONCE)
                if "single" in only:
                    await self._compare(f"{entries:,} entries, one at a time", market.buy, PURCHASES, 1)
        if "bank" in only:
            await self._compare("One bank", market.pay, DEPOSITS, AT_ONCE)
        if "flood" in only and self.groups > 1:  # one group lends nothing
            await self._flood()

    async def _turn(self, sample: Sample, trade: Trade, method: str, at_once: int, seconds: float) -> None:
        began, cpu_s = time.monotonic(), sum(self.servers.seconds().values())

        async def keep_trading() -> None:
            while time.monotonic() < began + seconds:
                sample.waits.append(await timed(trade(method)))

        await asyncio.gather(*(keep_trading() for _ in range(at_once)))
        sample.seconds += time.monotonic() - began
        sample.cpu_s += sum(self.servers.seconds().values()) - cpu_s

    async def _compare(self, title: str, trade: Trade, methods: dict[str, str], at_once: int) -> None:
        samples = {name: Sample() for name in methods}
        for _ in range(self.options.turns):
            for name, method in methods.items():
                # The archive finishes the previous variant's work during the warm-up.
                await self._turn(Sample(), trade, method, at_once, WARM_UP_S)
                await self._turn(samples[name], trade, method, at_once, self.options.seconds)
        await self.market.audit()
        baseline = samples["`then`"]
        for name, sample in samples.items():
            load = (self.groups, title) if sample is baseline else ("", "")
            ratio = "" if sample is baseline else f" ({sample.cpu_ms / baseline.cpu_ms:.2f} ×)"
            print_row(*load, name, f"{sample.cpu_ms:.2f} ms{ratio}", sample.rate, latency(sample.waits))

    async def _flood(self) -> None:
        print()
        print_header("Flood", "Payments/s", "Victim's call, p50 / p99", "Victim's transaction, p50 / p99")
        seconds = self.options.turns * self.options.seconds
        for name, method in FLOODS.items():
            sample, probes = Sample(), []
            flood = asyncio.create_task(self._turn(sample, self.market.pay, method, AT_ONCE, seconds))
            while not flood.done():
                probes.append(await self.market.probe())
            await flood
            print_row(name, sample.rate, *(latency(list(waits)) for waits in zip(*probes, strict=True)))
        await self.market.audit()


async def measure(servers: ServerProcesses, groups: int, options: argparse.Namespace) -> None:
    """Log the players in, and print the rows of one cluster."""
    names, halves, players = (f"player{number}" for number in itertools.count()), even_groups(2), []
    async with contextlib.AsyncExitStack() as stack:
        for at in range(PLAYERS):
            name = next(name for name in names if halves.of(named_id("user", name)) == at % 2)
            client = await stack.enter_async_context(Client(f"127.0.0.1:{options.port + at % 3}", user=name))
            players.append(Player(client, format_oid(named_id("user", name))))
        await Bench(Market(players), servers, groups, options).run()


def write_game(folder: Path, groups: int, port: int) -> Path:
    """Write the plugin and the cluster's file, and return the latter."""
    folder.chmod(0o711)  # under root, PostgreSQL runs as another user
    shutil.copytree(PLUGIN, folder / "plugin")
    nodes = [f'[[nodes]]\nname = "n{at + 1}"\ngateways = ["127.0.0.1:{port + at}"]' for at in range(3)]
    file = folder / "cluster.toml"
    file.write_text(CLUSTER.format(groups=groups, nodes="\n".join(nodes)))
    return file


def main() -> None:
    """Measure, and print each row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    add = partial(parser.add_argument, help="default: %(default)s")
    add("--only", default=",".join(LOADS))
    add("--groups", default="1,2", choices=["1", "2", "1,2"], metavar="1,2")
    add("--turns", type=int, default=5)
    add("--seconds", type=float, default=1.0, help="of each turn; default: %(default)s")
    add("--port", type=int, default=9_850)
    options = parser.parse_args()
    options.only = options.only.split(",")
    if unknown := [name for name in options.only if name not in LOADS]:
        parser.error(f"--only: there is no load {unknown[0]!r}; choose from {', '.join(LOADS)}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print_header("Groups", "Load", "Written as", "CPU per trade", "Trades/s", "Latency, p50 / p99")
    for groups in map(int, options.groups.split(",")):
        with (
            tempfile.TemporaryDirectory(prefix="cs-trades-") as name,
            side_by_side.cluster(write_game(Path(name), groups, options.port)) as servers,
        ):
            asyncio.run(measure(servers, groups, options))


if __name__ == "__main__":
    main()
