"""Measures how long the rollback of a migration blocks a primary.

    python scripts/bench/rollback.py [--objects 1000000]

One group runs in this process, with a history but without sockets or a log. All its objects are dormant and
in the newer schema, and half of them need a remainder. The times are CPU time.
"""

from __future__ import annotations

import argparse
import gc
import time
from math import inf
from random import Random

from msgspec.structs import replace

from connserver import Object, Plugin
from connserver.cluster.messages import Image
from connserver.protocol.ids import even_groups, named_id
from connserver.protocol.model import pack
from partition.features.dispatcher import Dispatcher
from partition.features.host import NO_HOST
from partition.group import Group
from partition.loading.assembly import assemble
from partition.objects.store import Store

PROGRESS_TICKS = 2_000


def game(schema: int) -> Plugin:
    plugin = Plugin("bench", version=str(schema))

    @plugin.kind("purse", schema=schema)
    class Purse(Object):
        gold: int = 0
        title: str = ""

    if schema == 2:
        plugin.migrate(Purse, to=2, converted={"gold": (lambda gold: gold * 100, lambda cents: cents // 100)})
    return plugin


def new_primary(plugin: Plugin, objects: int) -> Group:
    store = Store()
    store.load(
        Image(named_id("purse", str(number)), "purse", 2, pack({"gold": 50 * number, "title": "Purse"}))
        for number in range(objects)
    )
    store.mark_idle()
    store.pack_idle(2 * objects + 2**16)
    group = Group(
        group=0,
        groups=even_groups(1),
        store=store,
        dispatcher=Dispatcher(store, assemble([plugin]), random=Random(1), on_incident=print),
        secret=str,
        resume_window_s=1,
        background=print,
        host=replace(NO_HOST, stopwatch=time.thread_time),
        history=Random(1),
    )
    group.set_time(time.time())
    group.load()
    gc.freeze()  # as a worker does when it has loaded its state
    return group


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--objects", type=int, default=1_000_000)
    objects = parser.parse_args().objects
    newer = game(2)
    group = new_primary(newer, objects)
    older = assemble([game(1)], [newer])
    started = time.thread_time()
    group.use(older)
    print(f"the switch: {(time.thread_time() - started) * 1000:.1f} ms", flush=True)
    rewrites = group.scheduler.rewrites
    ticks = []
    while rewrites.next_due() < inf:
        started = time.thread_time()
        group.tick(max(time.time(), rewrites.next_due()))
        group.end_turn()
        ticks.append(time.thread_time() - started)
        if len(ticks) % PROGRESS_TICKS == 0:
            print(f"{rewrites.remaining():,} objects left", flush=True)
    assert group.store.counts() == {"purse": {1: objects}}
    print(f"the rewrite: {sum(ticks):.1f} s, longest tick {max(ticks) * 1000:.0f} ms")


if __name__ == "__main__":
    main()
