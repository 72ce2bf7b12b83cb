"""What a group needs from the process around it, because it has no sockets, files or clocks itself."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from connserver.plugin.secrets import SecretUnavailable
from partition.kernel.crash_guard import CrashGuard, NoCrashGuard
from partition.objects.erased_user import ErasedUser


class Host(Struct, frozen=True, kw_only=True):
    """The worker's services to a group. No field has a default, so the worker cannot forget one."""

    crash_guard: CrashGuard
    stopwatch: Callable[[], float]
    """Measures durations in seconds. It is read for every room, so it must be cheap."""
    on_progress: Callable[[], None]
    """Called periodically during long reads, so that the worker is not mistaken for hung."""
    end_large_turn: Callable[[], None]
    """Ends the current turn if it is large. Not called during `Group.load`."""
    uncommitted_bytes: Callable[[], int]
    """The size of the entries that are in flight to the log. Not called during `Group.load`."""
    unarchived_bytes: Callable[[], int]
    """The memory of the committed changes that wait for PostgreSQL."""
    unserved_s: Callable[[int], float | None]
    """For how long the routing table has had no primary for a group, or None if it has one."""
    decrypt: Callable[[str, bytes], str]
    """Returns a secret's value for its name and ciphertext, or raises SecretUnavailable."""
    on_user_erased: Callable[[str], None]
    """Receives the name of a user whose objects an erasure has deleted."""
    purge: Callable[[Sequence[ErasedUser]], None] | None
    """Starts a purge of the history, which ends with `Erasures.purged`. None if no history is kept."""


def _no_key(name: str, ciphertext: bytes) -> str:
    raise SecretUnavailable(f"the secret {name} cannot be decrypted, because this process has no key")


NO_HOST = Host(
    crash_guard=NoCrashGuard(),
    stopwatch=float,
    on_progress=lambda: None,
    end_large_turn=lambda: None,
    uncommitted_bytes=int,
    unarchived_bytes=int,
    unserved_s=lambda group: None,
    decrypt=_no_key,
    on_user_erased=lambda name: None,
    purge=None,
)
"""For a group outside a worker, as in tests: work takes no time, and a turn can have any size."""
