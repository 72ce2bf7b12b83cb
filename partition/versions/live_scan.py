"""`LiveScan`: paces the scan of a plugin change on a primary, which keeps serving.

The dry run tests all values that exist when it starts. The worker itself tests those that are written
afterwards, once it has imported the new version, and the last of them in the turn in which it switches.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from connserver.cluster.admin_api.plugins import ALL_HARM
from connserver.cluster.findings import MAX_AFFECTED, Finding, merged, unaccepted
from connserver.errors import PluginLoadError
from connserver.limits import STALLED_LOAN_S
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.dispatch import BaseDispatcher
from partition.objects.tables.image_tables import ImageSnapshot
from partition.versions.compatibility.findings import with_names
from partition.versions.compatibility.scan import Item, Scan, ScanResult, Scope
from partition.versions.compatibility.values import GroupValues
from partition.versions.planning import PlannedChange
from partition.versions.write_gate import WriteGate

SLICE_S: Final = 0.005
CATCH_UP_SLICE_S: Final = 0.02
"""Longer, because it has to outpace the writes."""
BATCH_S: Final = 0.25
"""How long testing a batch should take, because progress and cancellation come between two of them."""
BATCH_ITEMS: Final = 1_000
BATCH_BYTES: Final = 256 << 10
WRITE_BACK_WAIT_S: Final = STALLED_LOAN_S / 4
"""How long a switch waits for a moment in which no object at risk is lent to another group.

Transactions with groups that have switched already wait meanwhile, and must not time out.
"""


class LiveScan:
    """`report` gets the progress, and cancels the scan by raising."""

    def __init__(self, values: GroupValues, report: Callable[[str], None]) -> None:
        self.values = values
        self._loop = asyncio.get_running_loop()
        self._report = report
        self._scan: Scan | None = None
        self._gate: WriteGate | None = None
        self._is_cancelled = False
        self.tested = 0

    def cancel(self) -> None:
        """Stop watching, and end a thread that still asks for `batches`."""
        self._is_cancelled = True
        self.close()

    def close(self) -> None:
        """Stop watching and refusing writes."""
        self.values.close()
        if self._gate is not None:
            self._gate.open()

    def guard(self, dispatch: BaseDispatcher, accepted: Container[str], for_s: float) -> None:
        """After `catch_up`, refuse the writes that `conclude` would object to, for at most this long."""
        if self._gate is not None:  # the command has repeated the preload
            self._gate.open()
        if (scan := self._scan) is not None and ALL_HARM not in accepted:
            self._gate = WriteGate(
                dispatch, scan.scope, lambda items: _refused(scan.trial(items), accepted), for_s
            )

    def batches(self, scope: Scope, snapshot: ImageSnapshot | None = None) -> Iterator[list[Item]]:
        """Yield all items of the scope, as they are now or in an earlier snapshot. Call it in a thread."""
        items = self.values.all(scope) if snapshot is None else self.values.in_snapshot(scope, snapshot)
        count = 1
        while batch := asyncio.run_coroutine_threadsafe(self._next_batch(items, count), self._loop).result():
            started = time.monotonic()
            yield batch
            was_quick = time.monotonic() - started < BATCH_S
            count = min(2 * count, BATCH_ITEMS) if was_quick else len(batch) // 2 + 1

    async def _next_batch(self, items: Iterator[Item], count: int) -> list[Item]:
        if self._is_cancelled:
            raise PluginLoadError("the check was cancelled")
        batch = []
        size = 0
        deadline = time.monotonic() + SLICE_S
        for item in items:
            batch.append(item)
            size += len(item.image.data or b"")
            if len(batch) >= count or size >= BATCH_BYTES or time.monotonic() > deadline:
                break
        total = max(self.values.total, self.tested)
        self._report(f"{self.tested:,} of {total:,} objects" if batch else "counting other affected data")
        self.tested += len(batch)
        return batch

    async def named(self, result: ScanResult) -> ScanResult:
        """Put players' names into a result."""
        findings = []
        for finding in result.findings:
            findings.append(with_names(finding, [self.values.store]))
            await asyncio.sleep(0)
        return replace(result, findings=findings)

    async def catch_up(self, plan: PlannedChange, table: PluginTable, *, is_last: bool) -> None:
        """Test what has been written since the dry run. Nothing is written between that and the return."""
        if not plan.tests_values:
            return
        if self._scan is None:
            self._scan = await asyncio.to_thread(
                Scan, plan.old, table, self.values.store.counts(), plan.name, is_rollback=plan.is_rollback
            )
        give_up_at = time.monotonic() + WRITE_BACK_WAIT_S
        while True:
            has_caught_up = self._test_slice(self._scan)
            may_wait = is_last and time.monotonic() < give_up_at
            if has_caught_up and not (may_wait and self.values.awaits_write_back):
                return
            self._report("objects that were written meanwhile")
            await asyncio.sleep(0.001)

    def _test_slice(self, scan: Scan) -> bool:
        """Test written items for one time slice, and return whether none is left."""
        deadline = time.monotonic() + CATCH_UP_SLICE_S
        for item in self.values.written():
            scan.test([item])
            if time.monotonic() > deadline:
                return not self.values.has_written
        return True

    def conclude(
        self,
        plan: PlannedChange,
        accepted: Container[str],
        items: Iterable[Item] = (),
        recounted: Iterable[Finding] = (),
    ) -> PlannedChange:
        """Test the last items, and add what has been found since the dry run.

        Raises PluginLoadError if the change needs a consent that is not among the `accepted` ones.
        """
        if self._scan is None:
            return plan
        self._scan.test(items)
        early = {(each.key, each.noun): each for each in plan.result.findings}
        late = [
            _uncounted(with_names(each, [self.values.store]), early.get((each.key, each.noun)))
            for each in merged([*self._scan.findings(), *recounted])
        ]
        findings = merged([*early.values(), *late])
        if refused := _refused(findings, accepted):
            raise PluginLoadError(
                "the game has written values since the check that the change would harm or delete; correct "
                f"that, or repeat it with --allow-harm or --yes. {' '.join(map(str, refused))}"
            )
        return replace(plan, result=replace(plan.result, findings=findings))


def _refused(findings: Iterable[Finding], accepted: Container[str]) -> list[Finding]:
    return unaccepted((each for each in findings if each.key not in accepted), harm=ALL_HARM in accepted)


def _uncounted(late: Finding, early: Finding | None) -> Finding:
    """Count each object once, however often it was written. Beyond those that are listed, that is unknown."""
    if early is None:
        return replace(
            late, count=len(late.affected) or late.count, is_partial=len(late.affected) == MAX_AFFECTED
        )
    if len(early.affected) == MAX_AFFECTED:
        return replace(late, count=0, is_partial=True)
    return replace(late, count=len(set(late.affected) - set(early.affected)))
