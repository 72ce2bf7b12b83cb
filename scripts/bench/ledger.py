"""Measures the memory that the ledger takes, and the CPU time of its merge during a restore.

    python scripts/bench/ledger.py [--entries 1000000]

The entries are webhooks for 100,000 guests, with keys of 28 characters. Their requests have expired. They are
in a worker's store, first as if all partitions were in use, and then packed as those of idle ones are.
"""

from __future__ import annotations

import argparse
import time
import tracemalloc
from collections.abc import Iterator

from connserver.cluster.messages import Image
from connserver.protocol.ids import named_id
from partition.features.http.webhooks import slot_of_webhook
from partition.features.ledger.entries import Entry, entry_ids
from partition.features.ledger.merging import Merge
from partition.objects.store import Store

GUESTS = 100_000
PROGRESS_ENTRIES = 200_000


def payments(count: int) -> Iterator[Image]:
    for number in range(count):
        if number % PROGRESS_ENTRIES == 0:
            print(f"{number:,} entries", flush=True)
        name = f"player-{number % GUESTS:024}"
        order = f"evt_{number:024}"
        user = named_id("user", name)
        slot = slot_of_webhook("POST /pay", user, order)
        entry = Entry(key=slot.key, at=time.time(), source="/pay", target=user, name=name, reference=order)
        yield entry.image(entry_ids(slot).start)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--entries", type=int, default=1_000_000)
    count = parser.parse_args().entries
    tracemalloc.start()
    store = Store()
    store.load(payments(count))
    print(f"in use: {tracemalloc.get_traced_memory()[0] / 1e6:.0f} MB", flush=True)
    store.mark_idle()
    store.pack_idle(2 * count + 2**16)
    print(f"idle: {tracemalloc.get_traced_memory()[0] / 1e6:.0f} MB", flush=True)
    tracemalloc.stop()
    later = list(payments(count))
    started = time.process_time()
    replayed = Merge.of(later[count // 100 :], later, ()).replayed()
    print(f"a merge that finds {len(replayed):,} later entries: {time.process_time() - started:.1f} s")


if __name__ == "__main__":
    main()
