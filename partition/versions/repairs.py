"""Checks the repaired plugin directories that a group loads as its last resort, without a reload."""

from __future__ import annotations

import time
from contextlib import closing
from itertools import takewhile

from msgspec.structs import replace

from connserver import telemetry
from connserver.limits import PLUGIN_COUNT_S
from partition.callbacks.fixed_options import refuse_changed_options
from partition.callbacks.plugin_table import PluginTable
from partition.objects.store import Store
from partition.versions.compatibility.declarations import Declarations
from partition.versions.compatibility.findings import with_names
from partition.versions.compatibility.scan import Scan
from partition.versions.compatibility.values import GroupValues
from partition.versions.impact.census import Census
from partition.versions.impact.retentions import refuse_lowered_retentions
from partition.versions.plugin_set import PluginSet

log = telemetry.get_logger(__name__)


def check_repaired(repaired: PluginSet, table: PluginTable, store: Store) -> PluginSet:
    """Return the set to store. Raises PluginLoadError if it changes a fixed option or deletes data.

    Harm is only logged, and looked for only briefly: all players of the group wait, and nobody can consent.
    """
    deadline = time.monotonic() + PLUGIN_COUNT_S
    refuse_changed_options(table, repaired.fixed, store.counts(), time.time())
    refuse_lowered_retentions(table, repaired.fixed, Census(store.snapshot(), PLUGIN_COUNT_S))
    scan = Scan(Declarations.unpack(repaired.declarations), table, store.counts())
    with closing(GroupValues(store, PluginTable())) as values:
        scan.test(takewhile(lambda _: time.monotonic() < deadline, values.all(scan.scope)))
    verdict, is_partial = scan.verdict(), time.monotonic() >= deadline
    for impact in verdict.impacts:
        if impact.harms:
            log.error(
                "plugins.harmful", reason=str(replace(with_names(impact, [store]), is_partial=is_partial))
            )
    return replace(repaired, declarations=b"" if is_partial else verdict.declarations)
