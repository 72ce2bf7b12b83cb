"""Measures `ctx.objects.search` on two auction houses of different sizes, in four groups each.

    python scripts/bench/search.py [--small 10000] [--large 1000000]

The groups run in this process, without sockets or a log. The time of a page is the median CPU time of all
four, from the handler until its `then` has 20 lots. The houses take turns, and each search has other values.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from random import Random
from statistics import median
from typing import Any

import psutil
from msgspec.structs import replace

from connserver import Context, Object, Plugin, Result
from connserver.cluster.messages import Image
from connserver.protocol.ids import even_groups, named_id
from connserver.protocol.model import pack
from partition.features.dispatcher import Dispatcher
from partition.features.host import NO_HOST
from partition.group import Group
from partition.loading.assembly import assemble
from partition.messages.callers import SYSTEM_CALLER
from partition.messages.operations import CallObject
from partition.objects.store import Store
from partition.process.index_builder import INDEX_BATCH_OBJECTS

plugin = Plugin("bench", version="1")
random = Random(1)
GROUPS, USER = even_groups(4), named_id("user", "ann")
PRICES = 1_000_000
RESULTS: list[Result] = []


@dataclass
class Card:
    design: int


@plugin.kind("lot", search=["title", "ends", ("card.design", "price")])
class Lot(Object):
    title: str
    card: Card
    price: int
    ends: int

    def offer(self, ctx: Context) -> list[Any]:
        return [self.ref, self.title, self.card, self.price]


@plugin.internal
def browse(ctx: Context, me: Object, where: dict[str, Any], order_by: str) -> None:
    ctx.objects.search(Lot, where=where, order_by=order_by, show=Lot.offer, then=found)


@plugin.internal
def found(ctx: Context, me: Object, result: Result) -> None:
    RESULTS.append(result)


def searches(lots: int) -> dict[str, tuple[dict[str, Any], str]]:
    price, design = random.randrange(PRICES // 2), random.randrange(50)
    return {
        "from a price, by price": ({"price >=": price}, "price"),
        "a prefix, by title": ({"title starts": f"{design:02}"}, "title"),
        "one design, by price": ({"card.design": design}, "price"),
        "half of the prices, by end": ({"price >=": price, "price <": price + PRICES // 2}, "ends"),
        "100 lots' prices, by end": ({"price >=": price, "price <": price + 100 * PRICES // lots}, "ends"),
        "one design, by end (no compound index)": ({"card.design": design}, "ends"),
    }


def new_lot(number: int) -> Image:
    title, card = (
        f"{random.randrange(50):02} Lot {random.getrandbits(24):x}",
        {"design": random.randrange(50)},
    )
    fields: Any = {"title": title, "card": card, "price": random.randrange(PRICES), "ends": number}
    return Image(named_id("lot", str(number)), "lot", 1, pack(fields))


def cpu_ms(action: Callable[[], object]) -> float:
    started = time.thread_time()
    action()
    return (time.thread_time() - started) * 1000


class House:
    def __init__(self, lots: int) -> None:
        self.lots, self.table, self.stores = lots, assemble([plugin]), [Store() for _ in GROUPS]
        self.longest_tick_ms = 0.0
        for image in map(new_lot, range(lots)):
            self.stores[GROUPS.of(image.oid)].receive(image)
        gc.freeze()  # as a worker does when it has loaded its state
        self.groups: list[Group] = []
        before = psutil.Process().memory_info().rss
        steps = [step for store in self.stores for step in self.build(store)]
        size = (psutil.Process().memory_info().rss - before) / lots
        print(
            f"{lots:,} lots: built in {sum(steps) / 1000:.1f} s, "
            f"longest step {max(steps):.0f} ms, {size:.0f} B each"
        )
        for store in self.stores:
            store.mark_idle()
            store.pack_idle(2 * lots + 2**16)
        print(f"  promoting four backups: {cpu_ms(self.promote):.1f} ms")
        self.groups[GROUPS.of(USER)].dispatcher.open_user(USER, "ann")
        print(f"  their first page: {cpu_ms(partial(self.search, {}, 'price')):.1f} ms", flush=True)

    def build(self, store: Store) -> list[float]:
        times = [time.thread_time()]
        store.bind(self.table.kinds)
        while store.read_search_indexes(INDEX_BATCH_OBJECTS):
            times.append(time.thread_time())
        return [(end - start) * 1000 for start, end in pairwise([*times, time.thread_time()])]

    def promote(self) -> None:
        for number, store in enumerate(self.stores):
            group = Group(
                group=number,
                groups=GROUPS,
                store=store,
                dispatcher=Dispatcher(store, self.table, random=random, on_incident=print),
                secret=str,
                resume_window_s=1,
                background=print,
                host=replace(NO_HOST, stopwatch=time.thread_time),
            )
            group.set_time(1)
            group.load()
            self.groups.append(group)

    def search(self, where: dict[str, Any], order_by: str) -> None:
        call = CallObject(USER, "bench.browse", {"where": where, "order_by": order_by}, SYSTEM_CALLER, 0)
        self.groups[GROUPS.of(USER)].router.execute(call, None)
        while not RESULTS:
            for source, group in enumerate(self.groups):
                if group.searches.next_due() <= 1:
                    self.longest_tick_ms = max(self.longest_tick_ms, cpu_ms(partial(group.tick, 1)))
                for target, number, body in group.end_turn().outbox_messages:
                    self.groups[target].outbox_message(source, number, body, 1)
        assert len(RESULTS.pop()["items"]) == 20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--small", type=int, default=10_000, help="at least 10000")
    parser.add_argument("--large", type=int, default=1_000_000)
    options = parser.parse_args()
    houses = House(options.small), House(options.large)
    for name in searches(1):
        runs = [
            [cpu_ms(partial(each.search, *searches(each.lots)[name])) for each in houses] for _ in range(60)
        ]
        small, large = map(median, zip(*runs, strict=True))
        print(f"{name:<40} {small:6.2f} ms {large:6.2f} ms  {large / small:.2f} x", flush=True)
    for house in houses:
        writes = [partial(house.stores[GROUPS.of(lot.oid)].receive, lot) for lot in map(new_lot, range(500))]
        print(
            f"{house.lots:,} lots: longest tick {house.longest_tick_ms:.0f} ms; "
            f"a replica stores a changed lot in {median(map(cpu_ms, writes)):.3f} ms"
        )


if __name__ == "__main__":
    main()
