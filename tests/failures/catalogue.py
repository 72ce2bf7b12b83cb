"""All faults by name."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.failures import (
    faults,
    faults_dns,
    faults_duplicate_node,
    faults_network,
    faults_nodes,
    faults_patched,
    faults_planned,
    faults_recovery,
    faults_space,
    faults_stops,
    faults_storage,
)
from tests.failures.faults import Fault

_CLASSES: Final[tuple[type[Fault], ...]] = (
    faults.Nothing,
    faults.KillWorker,
    faults.KillBackupWorker,
    faults.KillGossip,
    faults.KillBackupGossip,
    faults.KillGateway,
    faults.KillParts,
    faults.KillNode,
    faults.KillBackupNode,
    faults.KillAll,
    faults.KillInViewChange,
    faults.RestartLoop,
    faults.LoseDisk,
    faults.LosePrimaryDisk,
    faults.LoseDiskAndNode,
    faults_stops.StopWorker,
    faults_stops.StopGossip,
    faults_stops.StopNode,
    faults_stops.PowerOff,
    faults_stops.StopBackupNode,
    faults_stops.StopGateway,
    faults_stops.ShortStops,
    faults_network.Isolate,
    faults_network.IsolateBackup,
    faults_network.DropOutgoing,
    faults_network.DropIncoming,
    faults_network.OneWay,
    faults_network.LinkDown,
    faults_network.IsolateAll,
    faults_network.Flapping,
    faults_planned.HandOver,
    faults_planned.NewSettings,
    faults_nodes.ChangeNodes,
    faults_nodes.ReplaceNode,
    faults_nodes.SplitGroup,
    faults_nodes.SplitAndKill,
    faults_storage.PostgresDown,
    faults_storage.PostgresSilent,
    faults_storage.PostgresSlow,
    faults_storage.PostgresDownKillWorker,
    faults_dns.SlowDns,
    faults_duplicate_node.DuplicateNode,
    faults_space.MemoryLimit,
    faults_space.FullDisk,
    faults_recovery.PowerFailure,
    faults_recovery.DumpAndRestore,
    faults_patched.ClockJumps,
    faults_patched.PublishedLost,
    faults_patched.HighWater,
    faults_patched.StalledDisk,
    faults_patched.StalledBackupDisk,
    faults_patched.DieInInstall,
    faults_patched.DieReplacingTail,
)
FAULTS: Final[dict[str, Callable[[], Fault]]] = {one.name: one for one in _CLASSES}
NEED_CUTS: Final = frozenset(one.name for one in _CLASSES if one.needs_cuts)
"""Faults that need network namespaces; without them, they are skipped with a message."""
NEED_TAMPERING: Final = frozenset(one.name for one in _CLASSES if one.needs_tampering)
"""Faults that need a cluster with patched processes (`tampering`)."""
