"""Commands that change the cluster itself: handoffs, placement, group splits, settings and upgrades."""

from __future__ import annotations

from typing import Final

from msgspec import field

from connserver.cluster.admin_api.base import (
    AdminRecord,
    Command,
    Empty,
    Request,
    RequiredText,
    RunsOn,
)
from connserver.cluster.messages.routes import Text
from connserver.cluster.states import RestartPhaseName
from connserver.protocol.records import Number

# --- handoffs and placement ---


class HandoffStarted(AdminRecord):
    """The primary that is resigning, and the view that it leaves."""

    group: int
    from_node: str = field(name="from")
    view: int


class HandOff(Request[HandoffStarted]):
    """Start moving a group's primary to the node `to`, or to any node with a ready worker."""

    command = Command("failover", RunsOn.REPLICA_GOSSIP, mutates=True)
    group: int
    to: RequiredText | None = None
    node: str = ""


class SpreadGroups(Request[Empty]):
    """Keep the groups spread evenly across the nodes from now on."""

    command = Command("groups.spread", RunsOn.GOSSIP, mutates=True)


# --- splitting a group; `firsts` is the first partition of each group after the split ---

SPLIT_STEP: Final = 3
"""The step of the operation "split" in which players begin to wait."""


class PrepareGroup(Request[Empty]):
    """Start logs and workers for the group that a split will create."""

    command = Command("groups.prepare", RunsOn.GOSSIP, mutates=True)
    firsts: list[int]


class ReserveSplit(Request[Empty]):
    """Reserve the number of the new group in group 0, so that two splits cannot take the same one."""

    command = Command("worker.reserve", RunsOn.PRIMARY, mutates=True, uses_settings=True)
    group: int
    firsts: list[int]


class GroupSplit(AdminRecord):
    """The number of the new group."""

    group: int


class SplitGroup(Request[GroupSplit]):
    """Split a group. Repeating the request after it has succeeded changes nothing."""

    command = Command("worker.divide", RunsOn.PRIMARY, mutates=True)
    group: int
    firsts: list[int]


# --- settings ---


class NodeSettings(AdminRecord):
    """The digests of the settings that a node runs with and has in its file; see `SettingsUse`."""

    running: str
    file: str
    is_edited: bool
    turn: RestartPhaseName
    waits: str


class ActiveSettings(AdminRecord):
    """The active settings, the ones before them (`former`), and what each live node uses."""

    number: int
    digest: str
    text: str
    former: str
    nodes: dict[str, NodeSettings]


class GetActiveSettings(Request[ActiveSettings]):
    """Read the active settings."""

    command = Command("settings", RunsOn.GOSSIP, mutates=False)


class SettingsAccepted(AdminRecord):
    """The number and digest of the new settings."""

    number: int
    digest: str


class ProposeSettings(Request[SettingsAccepted]):
    """Activate the settings `text` in place of those with this `number`."""

    command = Command("settings.propose", RunsOn.GOSSIP, mutates=True, uses_settings=True)
    text: str
    number: Number


class ReportSettingsFile(Request[Empty]):
    """Tell a node that its cluster.toml now contains the settings `text`."""

    command = Command("settings.file", RunsOn.GOSSIP, mutates=True)
    text: str


class ReplaceArchive(Request[Empty]):
    """Make all nodes use the database `dsn` in place of a lost one."""

    command = Command("storage.replace", RunsOn.GOSSIP, mutates=True)
    dsn: Text


# --- upgrades ---


class UpgradeFinished(AdminRecord):
    """The active feature level, and the one before."""

    level: int
    before: int


class FinishUpgrade(Request[UpgradeFinished]):
    """Activate the highest feature level that the receiving process supports."""

    command = Command("upgrade.finish", RunsOn.GOSSIP, mutates=True)
