"""Restores a game that runs on this machine alone."""

from __future__ import annotations

from dataclasses import dataclass

from connserver.admin.ledger import ReplayCounts, await_replay
from connserver.admin.operations import Progress
from connserver.admin.restore.journal import (
    CLOSED,
    Journal,
    Order,
    clear_staging,
    is_restoring,
    read_journal,
    refuse_during_restore,
)
from connserver.admin.restore.planning import Plan, plan_restore
from connserver.admin.restore.preview import RestorePreview
from connserver.admin.restore.source import Selection
from connserver.admin.restore.steps import (
    require_current,
    restore_task,
    resume_task,
    run_step,
    wait_until_served,
)
from connserver.admin.restore.switch import aside_folder
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config import ClusterConfig
from connserver.config.active_settings import active_config
from connserver.errors import ClusterError


class RestoreResult(AdminRecord):
    """`saved` is the backup of the replaced data, and `set_aside` has what it lacks. Either can be "".

    `preview` is None if the command has only completed an interrupted restore.
    """

    restored: bool
    moment: float | None = None
    saved: str = ""
    set_aside: str = ""
    preview: RestorePreview | None = None
    unapplied: int = 0
    """The entries of the ledger that have failed, or are still running."""
    replay: ReplayCounts | None = None


def read_outcome(config: ClusterConfig, order: Order) -> Journal:
    """Return how a restore has ended on its leader, which must have settled it."""
    last = read_journal(config, CLOSED)
    return last if last is not None and last.order == order else Journal(order)


def await_result(config: ClusterConfig, order: Order, progress: Progress) -> RestoreResult:
    """On the leader: wait until a restored game is served, and return where its former data is."""
    outcome = read_outcome(config, order)
    if not outcome.is_committed:
        return RestoreResult(restored=False)
    wait_until_served(config, progress)
    counts = await_replay(config, progress.show)
    aside = aside_folder(config, order)
    return RestoreResult(
        restored=True,
        moment=order.moment,
        saved=outcome.saved,
        set_aside=str(aside) if aside.exists() else "",
        unapplied=counts.unapplied,
        replay=counts,
    )


@dataclass(frozen=True, slots=True)
class LocalGame:
    """The game on this machine. Its methods raise ConnServerError."""

    config: ClusterConfig
    progress: Progress

    def interrupted(self) -> Order | None:
        """Check that the game can be restored from here, and return the restore that must be ended first."""
        active = active_config(self.config)
        if len(active.host_nodes) < len(active.nodes):
            raise ClusterError(
                f"{active.cluster.name} runs on several machines, which must be restored together. On the "
                "computer from which you deploy, run `cs-cluster restore USER@HOST USER@HOST ...` with all "
                'of them. If they were not deployed, see "Machines that were set up by hand" in the manual'
            )
        if is_restoring(self.config):
            refuse_during_restore(self.config)
        journal = read_journal(self.config)
        return journal.order if journal else None

    def resume(self, order: Order) -> RestoreResult:
        """Complete or abandon an interrupted restore, and start the game."""
        run_step(self.config, resume_task, Journal(order), progress=self.progress)
        return await_result(self.config, order, self.progress)

    def plan(self, selection: Selection, leave_out: tuple[str, ...] = ()) -> Plan:
        """Stage and check a backup. Either `discard` or `restore` must follow."""
        return plan_restore(self.config, selection, self.progress, leave_out)

    def discard(self, order: Order) -> None:
        """Delete the staged backup."""
        clear_staging(self.config, order.cluster_id)

    def restore(self, order: Order) -> RestoreResult:
        """Replace the game data."""
        require_current(self.config, order)  # the task checks too, but its errors arrive without their type
        run_step(self.config, restore_task, order, progress=self.progress)
        return await_result(self.config, order, self.progress)
