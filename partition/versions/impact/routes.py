"""Stops a new route with idempotency keys until it says whether it shares those of an existing one.

Only the game knows: `/v2/pay` must share the keys of `/pay`, while `/refund` must not.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from connserver.cluster.findings import Finding


def added_routes(implicit_scopes: Iterable[str], in_use: Sequence[str]) -> Iterator[Finding]:
    """Report the routes without a `key_scope` that are new to a group which has stored keys."""
    if not in_use:
        return
    shared = " or ".join(f'key_scope="{scope}"' for scope in in_use)
    for scope in sorted(set(implicit_scopes).difference(in_use)):
        text = (
            f"The new route {scope} does not know the idempotency keys of {' and '.join(in_use)}, so a "
            f"payment that reaches both would count twice. If it receives the same events, add {shared} to "
            f'it, and if it is unrelated, key_scope="{scope}".'
        )
        yield Finding("route", "harm", text)
