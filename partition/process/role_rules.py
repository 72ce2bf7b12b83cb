"""Decides what a worker does when its node's replica sends it a `Role`. No side effects.

Invariants: a worker executes only under a grant that was issued for exactly its state (`applied` equals the
Role's commit), and whatever ends a grant ends all execution under it.
"""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from connserver.cluster.messages import BACKUP, DRAINING, PRIMARY, Role


class Action(Enum):
    """What the worker does now."""

    NOTHING = "go on as before"
    PROMOTE = "become primary under the grant"
    DRAIN = "accept no more input, for a handoff"
    RESUME = "accept input again: the handoff was cancelled"
    REPORT_DRAINED = "report that nothing is left to drain: the worker does not execute"
    END_GRANT = "stop executing: the grant has ended"
    ATTACH_AGAIN = "attach again: committed entries are missing"
    REPEAT_ATTACH = "repeat the last attach: the replica has not received it"
    REFUSE = "refuse to be primary: the archive has entries that the log has lost"
    RELOAD = "load a newer state: the present one is of an earlier era"


class WorkerStatus(Struct, frozen=True):
    """The state and the grant of a worker.

    * `applied`: see `Backup`; None while no state is loaded.
    * `received`: see `Backup`.
    * `grant`: 0 on a backup.
    * `gossip`: the boot of the gossip process that issued the grant.
    * `lost_grant`: a grant that has ended for good.
    * `announced`: the commit of the previous Role.
    """

    era: int = 0
    applied: int | None = None
    received: int = 0
    grant: int = 0
    gossip: int = 0
    draining: bool = False
    lost_grant: int = 0
    announced: int = 0


def next_action(role: Role, status: WorkerStatus) -> Action:
    """The action that follows from a Role."""
    if status.grant:
        return _as_primary(role, status)
    if status.applied is None:
        return Action.NOTHING
    if role.era > status.era:
        return Action.RELOAD
    has_new_grant = role.grant not in (0, status.lost_grant)
    if role.era == status.era and has_new_grant:
        if role.role == PRIMARY:
            return _with_grant(role, status.applied, status.received)
        if role.role == DRAINING:
            return Action.REPORT_DRAINED
    has_missed_attach = role.grant != 0 and role.grant == status.lost_grant  # which would have revoked it
    if not role.attached or has_missed_attach:
        return Action.REPEAT_ATTACH
    # Messages arrive in order, so the entries that the previous Role announced should be here. If not, a
    # full queue has dropped them, and an idle group sends no later entry that would reveal the gap.
    is_missing = role.era == status.era and status.announced > status.received
    return Action.ATTACH_AGAIN if is_missing else Action.NOTHING


def _as_primary(role: Role, status: WorkerStatus) -> Action:
    is_same_grant = (role.grant, role.gossip, role.era) == (status.grant, status.gossip, status.era)
    if not is_same_grant or role.role == BACKUP:
        return Action.END_GRANT
    if role.role == DRAINING:
        return Action.NOTHING if status.draining else Action.DRAIN
    return Action.RESUME if status.draining else Action.NOTHING


def _with_grant(role: Role, applied: int, received: int) -> Action:
    if role.commit < applied:
        return Action.REFUSE
    return Action.PROMOTE if role.commit == applied == received else Action.ATTACH_AGAIN
