"""Refuses plugins that move a route away from its idempotency keys, which would repeat payments."""

from __future__ import annotations

from collections.abc import Collection

from partition.declared.plugin_table import PluginTable
from partition.features.ledger.entries import may_have_webhooks
from partition.objects.schema.kinds import STORED_ANSWER
from partition.objects.store import Store
from partition.versions.compatibility.fixed_options import FixedOptions, remembered_ledgers
from partition.versions.compatibility.ledgers import Ledger


def key_scopes_in_use(store: Store, remembered: FixedOptions) -> list[str]:
    """The scopes of all routes that have run with a `key`; none if the group has no stored response."""
    if not store.partitions(STORED_ANSWER) and not may_have_webhooks(store):
        return []
    return sorted(name for name, ledger in remembered_ledgers(remembered).items() if not ledger.shop)


def refuse_moved_routes(new: PluginTable, in_use: Collection[str], remembered: FixedOptions) -> None:
    """Raise PluginLoadError if a scope appears that was not declared, and another is or has been dropped."""
    dropped = set(in_use) - _key_scopes(new)
    ledgers = remembered_ledgers(remembered)
    for route in new.http_routes.values():
        if not route.run.payment:
            continue
        if route.declares_scope:
            continue  # the author has said whose keys it uses
        # Two routes are unrelated once either was accepted after the other, so a rollback can swap them.
        earlier = ledgers.get(route.key_scope, Ledger()).peers
        later = {scope for scope, ledger in ledgers.items() if route.key_scope in ledger.peers}
        abandoned = sorted(dropped - earlier - later)
        if abandoned:
            previous = " or ".join(f'key_scope="{scope}"' for scope in abandoned)
            route.run.source.refuse(
                f"{route.run.name}: {route.key_scope} would not know the idempotency keys of "
                f"{' and '.join(abandoned)}, so a redelivered payment would count twice; if the route has "
                f'moved, add {previous} to it, and if it is unrelated, key_scope="{route.key_scope}"'
            )


def _key_scopes(plugins: PluginTable) -> set[str]:
    return {route.key_scope for route in plugins.http_routes.values() if route.run.payment}
