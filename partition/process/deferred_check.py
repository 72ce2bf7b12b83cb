"""`DeferredCheck`: tests the values that an urgent rollback has only sampled, after its switch."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from connserver import telemetry
from connserver.cluster.admin_api.plugins import DeferredFindings
from connserver.cluster.findings import unaccepted
from connserver.errors import PluginLoadError
from partition.features.scheduling.rewrites import Rewrites
from partition.versions.compatibility.scan import ScanResult
from partition.versions.compatibility.values import GroupValues
from partition.versions.live_scan import LiveScan
from partition.versions.planning import PlanInput, PlannedChange
from partition.versions.version_manager import VersionManager

log = telemetry.get_logger(__name__)


class DeferredCheck:
    """Logs the harm that it finds, and keeps its `findings` for the command, which need not wait for them."""

    def __init__(self, versions: VersionManager, plan: PlannedChange, is_primary: Callable[[], bool]) -> None:
        self._versions = versions
        self._plan = plan
        self._is_primary = is_primary
        self.findings = DeferredFindings(plan.name, remaining=plan.deferred)

    async def run(self, before: PlanInput, values: GroupValues, rewrites: Rewrites) -> None:
        """Test the group as it was just `before` the switch. `values` reads with the replaced version."""
        name = self._plan.name
        scan: LiveScan = LiveScan(values, lambda text: self._report(values.total - scan.tested))
        read = partial(scan.batches, snapshot=before.snapshot)
        rewrites.awaited_checks += 1
        try:
            result = await asyncio.to_thread(self._versions.complete_check, self._plan, before.stored, read)
            result = await scan.named(result)
        except PluginLoadError as error:
            log.warning("plugins.unchecked", name=name, error=str(error))
            self.findings = DeferredFindings(name, problem=str(error))
        else:
            self._conclude(result)
        finally:
            rewrites.awaited_checks -= 1

    def _report(self, remaining: int) -> None:
        name = self._plan.name
        if not self._is_primary():
            raise PluginLoadError("the group has another primary")
        if self._versions.current.plugin_set.digest_of(name) != self._plan.plugin_set.digest_of(name):
            raise PluginLoadError("the plugin was changed again")
        self.findings = DeferredFindings(name, remaining=max(remaining, 1))

    def _conclude(self, result: ScanResult) -> None:
        for finding in unaccepted(result.findings, deletion=True):
            log.error("plugins.harmful", reason=str(finding))
        self.findings = DeferredFindings(self._plan.name, findings=result.findings)
