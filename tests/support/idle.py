"""Shortcuts for long periods without use."""

from partition.objects.store import Store
from partition.testing import TestWorld


def pack(store: Store) -> None:
    """Drop the live objects and pack all partitions, as a worker's reclaimer does."""
    store.mark_idle()
    while store.drop_idle(10) or store.pack_idle(10):
        pass


def skip_time(world: TestWorld, seconds: float) -> None:
    """Like `world.advance`, but timers and periodic tasks run only in the last second."""
    world._cluster.now += seconds - 1
    world.advance(1)


def fast_forward(world: TestWorld, seconds: int) -> None:
    """Like `world.advance`, but timers and periodic tasks run only every five seconds."""
    steps, rest = divmod(seconds, 5)
    world.advance(rest)
    for _ in range(steps):
        world._cluster.now += 4.99
        world.advance(0.01)
