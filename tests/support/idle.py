"""Does to a store what a worker's reclaimer does after a while without use."""

from partition.objects.store import Store


def pack(store: Store) -> None:
    """Drop the live objects, and pack all partitions."""
    store.mark_idle()
    while store.drop_idle(10) or store.pack_idle(10):
        pass
