"""Repeats the requests of a plugin change during a failover, and for as long as a primary scans its data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.polling import retry, until
from connserver.admin.status import UnknownGroup, route_of
from connserver.cluster.admin_api.base import Request
from connserver.errors import OutcomeUnknown, Retryable, StillChecking

MAX_CRASHES: Final = 1
"""How many worker crashes a request is retried after, if it runs no new code in the worker."""
FAILOVER_TIMEOUT_S: Final = 10.0
RETRY_INTERVAL_S: Final = 0.05


class _ScanInterrupted(Exception):
    """A failover has begun during a scan, whose duration must not count towards FAILOVER_TIMEOUT_S."""


def with_retries[T](admin: Admin, group: int, request: Callable[[], T]) -> T:
    """Send an idempotent request, and retry it during a failover and after MAX_CRASHES worker crashes."""

    def send() -> T:
        wait_until_served(admin, group)
        return request()  # Retryable if, for example, the routing table still names a worker that has exited

    crashes = 0
    while True:
        try:
            return retry(admin.clock, send, (Retryable,), FAILOVER_TIMEOUT_S, RETRY_INTERVAL_S)
        except _ScanInterrupted:
            continue
        except OutcomeUnknown:
            crashes += 1
            if crashes > MAX_CRASHES:
                raise


def call_with_progress[T](admin: Admin, group: int, request: Request[T], show: Callable[[str], None]) -> T:
    """Repeat a request while the worker answers with its progress. Call this inside `with_retries`."""
    is_scanning = False
    while True:
        try:
            return admin.call(request)
        except StillChecking as progress:
            is_scanning = True
            show(f"group {group}: {str(progress).partition(';')[0]}")
        except Retryable as error:
            if is_scanning:
                raise _ScanInterrupted from error
            raise


def wait_until_served(admin: Admin, group: int) -> None:
    """Wait up to FAILOVER_TIMEOUT_S for a group to have a primary."""

    def is_served() -> bool:
        try:
            return route_of(admin, group).state == "ready"
        except UnknownGroup:
            if admin.stamp is None or group >= len(admin.groups):
                raise
            return False  # a gossip process that has restarted learns of a split only from a worker's report

    until(admin.clock, is_served, FAILOVER_TIMEOUT_S)
