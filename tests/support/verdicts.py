"""Checks a plugin change against a store, without making it."""

from partition.declared.plugin_table import PluginTable
from partition.objects.store import Store
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.compatibility.scan import Scan, ScanResult
from partition.versions.compatibility.values import GroupValues


def verdict_of(store: Store, running: PluginTable, new: PluginTable) -> ScanResult:
    """Return what a scan of the store finds."""
    scan, values = Scan(declarations_of(running), new, store.counts()), GroupValues(store, running)
    values.close()
    scan.test(values.all(scan.scope))
    return scan.result()
