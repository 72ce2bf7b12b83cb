"""Bugs that the swarm must detect. `recorded/NAME.json` is a short plan that shows each."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from connserver.admin.plugins import rollout
from connserver.cluster.messages import OutputKind
from partition.declared.plugin_table import PluginTable
from partition.features.background.background_work import BackgroundWork
from partition.features.background.jobs import Jobs
from partition.features.http import order
from partition.features.ledger.merging import Merge
from partition.features.rooms.hooks import RoomHooks
from partition.features.rooms.pauses import Pauses
from partition.features.rooms.watches import Watches
from partition.features.scheduling.rewrites import Rewrites
from partition.features.worlds.avatar_deletions import AvatarDeletions
from partition.kernel.executor import Executor
from partition.kernel.waiting.timer_order import TimerOrder
from partition.kernel.waiting.work import Failure
from partition.objects.store import Store
from partition.serving.early_outputs import _LateCommit
from partition.versions.compatibility.pending_work import WorkScan

RECORDED = Path(__file__).with_name("recorded")

_merge_decision = Merge._merge_decision
_merge_payment = Merge._merge_payment
_problems_of_results = WorkScan._problems_of_results


class Mutation(NamedTuple):
    """`symptom` is part of the failure's message."""

    patch: tuple[Any, str, Any]
    symptom: str


def _refuse_all_unreadable(table: PluginTable, store: Store, running: object = None) -> None:
    table.refuse_schemas(dict(store.schemas()))


def _try_every_then(scan: WorkScan, record: dict[str, Any]) -> Iterator[str]:
    for name in scan._of_results:
        yield from _problems_of_results(scan, {**record, "awaited_by": name})


def _repeat_payments(merge: Merge, keys: list[int], later_entries: dict[int, Any]) -> None:
    """Take the two entries of a payment that was given to another player for two payments."""
    with patch.object(Merge, "_add_lost_predecessors"):  # it would link them again
        for key in keys:
            _merge_payment(merge, [key], later_entries)


def _keep_known_decisions(merge: Merge, later: Any) -> None:
    if later.entry.key not in merge._entries:
        _merge_decision(merge, later)


def _let_overtake_if_parked(failure: Failure) -> bool:
    return bool(failure.sender) and not failure.is_parked


def _let_overtake_parked_hooks(failure: Failure) -> bool:
    return failure.sender > 0 or _let_overtake_if_parked(failure)


MUTATIONS = {
    "assigned_payment_repeated": Mutation((Merge, "_merge_payment", _repeat_payments), "work has run twice"),
    "backups_decision_kept": Mutation(
        (Merge, "_merge_decision", _keep_known_decisions), "access is regained"
    ),
    "rollback_rewrites_nothing": Mutation((Rewrites, "_count", lambda _: 0), "a declared update is refused"),
    "unreadable_object_stops_worker": Mutation(
        (PluginTable, "refuse_unreadable", _refuse_all_unreadable), "ended with status 1"
    ),
    "matches_not_paused": Mutation((Pauses, "is_paused", lambda *_: False), "a clock runs"),
    "canary_not_announced": Mutation((rollout, "announce", lambda *_: None), "PluginLoadError"),
    "results_matched_by_shape": Mutation(
        (WorkScan, "_problems_of_results", _try_every_then), "a declared update is refused"
    ),
    "erasure_ignores_avatar": Mutation(
        (AvatarDeletions, "worlds_of", lambda *_: []), "does not wait for an avatar"
    ),
    "losses_not_listed": Mutation((Executor, "list_lost", lambda *_, **__: None), "lost in silence"),
    "refusals_not_listed": Mutation((Executor, "_list_if_unheard", lambda *_: None), "lost in silence"),
    "parked_call_overtaken": Mutation(
        (Failure, "is_ordered", property(_let_overtake_if_parked)), "a call has overtaken another"
    ),
    "parked_hook_overtaken": Mutation(
        (Failure, "is_ordered", property(_let_overtake_parked_hooks)), "on_leave has overtaken on_lost"
    ),
    "rejoin_passes_on_leave": Mutation(
        (RoomHooks, "refusal", lambda *_: None), "a join has overtaken on_leave"
    ),
    "watchers_not_checked": Mutation((Watches, "_on_change", lambda *_: None), "sees what it may not"),
    "timers_unordered": Mutation((TimerOrder, "holds", lambda *_: False), "has overtaken another"),
    "uncommitted_changes_shown": Mutation(
        (_LateCommit, "_is_independent", lambda _, kind, body: kind == OutputKind.STATE), "can still be lost"
    ),
    "jobs_forgotten": Mutation((Jobs, "load", lambda jobs: None), "remains"),
    "then_only_in_memory": Mutation((BackgroundWork, "_hold", lambda *_: 0), "lost in silence"),
    "webhooks_unordered": Mutation((order, "_holds_up", lambda _: False), "has overtaken its payment"),
}


def planted(name: str | None) -> AbstractContextManager[object]:
    return patch.object(*MUTATIONS[name].patch) if name else nullcontext()
