"""The plugin changes that are open. Only a command continues one, because it may need consent. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from connserver.cluster.messages import OperationRecord
from connserver.cluster.plugin_changes import ChangeRecords, OpenChange, describe_groups
from gossip.admin.status import timestamp
from gossip.operations.step import Observation, Step


def plugin_steps(seen: Observation) -> Iterator[Step]:
    """Yield each open change that the primaries have recorded."""
    workers = (seen.cluster.worker(route.node, route.group) for route in seen.routes)
    primaries = [worker for worker in workers if worker is not None]
    stored = {worker.group: worker.plugin_changes for worker in primaries}
    for plugin in sorted({record.plugin for records in stored.values() for record in records}):
        digests = {
            worker.group: str(row.get("digest"))
            for worker in primaries
            for row in worker.plugins
            if row.get("name") == plugin
        }
        for change in ChangeRecords(plugin, stored, digests).open():
            text = _describe(change, len(seen.routes))
            yield Step(OperationRecord("plugin", plugin, 1, 1, text, cancel=_cancellation(change)))


def _describe(change: OpenChange, group_count: int) -> str:
    record = change.record
    text = f"the {record}, started at {timestamp(int(record.started * 1000))},"
    if change.switched:
        text += (
            f" has switched {describe_groups(change.switched)}, but not {describe_groups(change.remaining)}"
        )
    else:
        text += " has switched no group yet"
    if record.mark:
        text += f". Its restore point is {record.mark}"
    is_for_all = len(change.switched) + len(change.remaining) == group_count
    command = record.command(() if is_for_all else change.remaining)
    return f"{text}. If its command has ended, continue with `{command}`"


def _cancellation(change: OpenChange) -> str:
    record = change.record
    if record.action == "rollback":
        return ""
    if record.action == "reload" or not change.switched:
        return f"cs-cluster plugin rollback {record.plugin}"
    if record.action == "attach":
        return f"cs-cluster plugin detach {record.plugin} --groups {','.join(map(str, change.switched))}"
    return ""
