"""Tracks the cluster's active settings on one node (see `connserver.config.active_settings`). No I/O.

Heartbeats carry the number and digest of the active settings, and a node with older ones requests them from
the sender. An edit of cluster.toml becomes active by itself once all live nodes that it lists have it,
provided that they are a majority of the cluster. Each of them detects that independently and derives the same
next settings, so no leader is needed. Nodes compare the settings that their files ask for, not the files, so
one for which the file is merely stale keeps the others from reverting to it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from msgspec import Struct, field

from connserver.cluster.messages import Settings, SettingsUse
from connserver.cluster.messages.nodes import TEXT_CHARS
from connserver.cluster.states import GONE, RestartPhaseName
from connserver.config.active_settings import InForce, NodeSettings
from connserver.config.differences import listed
from connserver.config.schema import ClusterConfig
from connserver.config.shared import changes, digest_of, holders_in, leaving_in, nodes_in, with_shared
from connserver.errors import ClusterError
from connserver.limits import GOSSIP_RETRY_MS, RECORD_TEXT_CHARS
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState

MAX_LISTED = 5
"""The most differences that an alert lists."""


class StartupSettings(Struct, frozen=True):
    """The settings with which a gossip process started.

    `stored` comes from its folder, and `running` is the text of the settings that it runs with. `uses(text)`
    tells whether starting with `text` would make no difference. `is_fixed` marks the settings of `cs-cluster
    dev`, which never change.
    """

    stored: NodeSettings = field(default_factory=NodeSettings)
    running: str = ""
    uses: Callable[[str], bool] = lambda text: True
    is_fixed: bool = False


class SettingsTracker:
    """The active settings, and this node's cluster.toml."""

    def __init__(self, node: str, started: StartupSettings) -> None:
        self.known = started.stored
        self._node = node
        self._started = started
        self._asked_at = float("-inf")
        self._numbers: dict[str, int] = {}
        """The number of each peer's active settings."""
        self.has_more_nodes = False
        """Whether a change of the settings has added a node that can hold groups."""
        self._update()

    @property
    def in_force(self) -> InForce:
        """The newest settings that this node knows."""
        return self.known.in_force

    @property
    def file_differs(self) -> bool:
        """Whether this node's cluster.toml asks for other settings than the active ones."""
        return bool(self.known.file) and self._file != self.in_force.digest

    def to_request(self, peer: str, number: int, digest: str, now: float) -> bool:
        """Whether to ask a node for its settings, which have this number and hash."""
        self._numbers[peer] = number
        is_newer = number > 0 and (number, digest) > self.in_force.rank and not self._started.is_fixed
        if not is_newer or now - self._asked_at < GOSSIP_RETRY_MS / 1000:
            return False
        self._asked_at = now
        return True

    def receive(self, message: Settings) -> None:
        """Adopt the settings that another node has sent, if newer. Raises ValueError if they are invalid."""
        with_shared(ClusterConfig(), message.text)
        self._asked_at = float("-inf")
        self._adopt(InForce(message.number, message.text, message.former))

    def read_file(self, text: str) -> None:
        """Record that an operator is applying this node's cluster.toml, so that it is not a further
        change."""
        with_shared(ClusterConfig(), text)
        self.known = replace(self.known, file=text, base=text, is_edited=False)
        self._file = digest_of(self.known.wanted)

    def propose(self, text: str, number: int) -> InForce:
        """Replace the active settings, which must still have this `number`, or ClusterError is raised.

        Raises ValueError if the new settings are invalid.
        """
        with_shared(ClusterConfig(), text)
        if len(text) > TEXT_CHARS:
            raise ValueError(f"the settings have {len(text)} characters; the limit is {TEXT_CHARS}")
        if self._started.is_fixed:
            raise ClusterError("`cs-cluster dev` runs this cluster, with its own settings")
        if number != self.in_force.number:
            raise ClusterError(
                "the settings have just been changed by another command: review them, and try again"
            )
        self._adopt(self.in_force.followed_by(text))
        return self.in_force

    def adopt_agreed_file(self, cluster: ClusterState) -> None:
        """Activate this node's cluster.toml if all other live nodes have the same one."""
        if self.file_differs and not self._started.is_fixed and self._is_agreed(cluster):
            self._adopt(self.in_force.followed_by(self.known.wanted))

    def _is_agreed(self, cluster: ClusterState) -> bool:
        """Whether all live nodes that this node's cluster.toml lists have the same file."""
        named = nodes_in(self.known.wanted)
        living = {name for name in named if cluster.states.get(name, "dead") not in GONE}
        uses = [cluster.settings_of(name) for name in living]
        if not all(use is not None and use.file == self._file for use in uses):
            return False
        if not self.in_force.number:
            return len(living) == len(named) and not any(
                self._numbers.get(name, 1) for name in living - {self._node}
            )
        is_majority = all(
            2 * len(living.intersection(names)) > len(names)
            for names in (named, nodes_in(self.in_force.text))
        )
        return is_majority and any(use is not None and use.is_edited for use in uses)

    def _adopt(self, newer: InForce) -> None:
        if newer.rank > self.in_force.rank:
            before = self.in_force.text or self._started.running
            self.has_more_nodes |= len(holders_in(newer.text)) > len(holders_in(before))
            was_named = self.known.is_removed or self._node in nodes_in(self.in_force.text)
            is_removed = was_named and self._node not in nodes_in(newer.text)
            self.known = replace(self.known.adopt(newer), is_removed=is_removed)
            self._update()

    def _update(self) -> None:
        number, text = self.in_force.number, self.in_force.text
        self._file = digest_of(self.known.wanted)
        self.named = nodes_in(text)
        """The nodes that the active settings list."""
        self.leaving = leaving_in(text or self._started.running)
        """The nodes that must give up their replicas."""
        is_used = not number or self._started.uses(text)
        can_use = self._node in self.named and not self.known.is_failed and not self._started.is_fixed
        self.is_outdated = can_use and not is_used
        """Whether this node must restart to use the active settings."""
        self._running = self.in_force.digest if number and is_used else digest_of(self._started.running)

    def use(self, turn: RestartPhaseName, waits: str) -> SettingsUse:
        """The settings part of this node's record."""
        return SettingsUse(self._running, self._file, self.known.is_edited, turn, waits[:RECORD_TEXT_CHARS])

    def alerts(self, cluster: ClusterState) -> Iterable[Alert]:
        """An alert for each changed cluster.toml that is not applied, raised by the first live node with
        it."""
        uses = {name: use for name in cluster.states if (use := cluster.settings_of(name)) is not None}
        same = [name for name, use in uses.items() if use.file == self._file]
        others = [name for name in uses if name not in same]
        if not self.file_differs or same[:1] != [self._node]:
            return
        if self.in_force.number and any(uses[name].is_edited for name in same):
            diffs = [str(each) for each in changes(self.in_force.text, self.known.wanted)]
            more = [f"{len(diffs) - MAX_LISTED} more"] if len(diffs) > MAX_LISTED else []
            text = (
                f"The cluster.toml of {listed(same)} has changes that have not been applied: "
                f"{'; '.join([*diffs[:MAX_LISTED], *more])}. They take effect once all nodes have the "
                f"file: run `cs-cluster apply` on {same[0]}, or copy it to "
                f"{listed(others) or 'the others'} and restart them."
            )
            yield Alert("settings-differ", f"settings:{self._file}", text)
        elif not self.in_force.number and others:
            text = (
                f"Node {self._node} has a different cluster.toml from {listed(others)}, and each is using "
                "its own. Run `cs-cluster apply` on the machine with the correct file."
            )
            yield Alert("settings-differ", "settings", text)
