"""Reloads, canaries and rollbacks. A declared update is accepted, and twins agree."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import cycle
from typing import Any

from connserver.admin.operations import ignore
from connserver.admin.plugins.change import GroupPlugin, WorkerUnavailable, running_plugins
from connserver.admin.plugins.claims import withdraw_if_unstarted
from connserver.admin.plugins.operations import reload_plugin, roll_back_plugin
from connserver.admin.plugins.rollback_target import AmbiguousRollback
from connserver.errors import OUTCOME_UNKNOWN, TRY_AGAIN, ClusterError, OutcomeUnknown, Retryable
from tests.simulation.swarm.cluster.operator import NOT_RUNNING
from tests.simulation.swarm.failures import Failure, require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.releases import (
    FAULTY,
    ONE_WAY,
    PLUGIN,
    RELEASES,
    REPLACEMENTS,
    folder_of,
    lineage,
    successors,
)
from tests.simulation.swarm.stored import Stored

DORMANT = ("twin:dormant1", "twin:dormant2")
OCCASIONAL = ("twin:occasional1", "twin:occasional2", "twin:occasional3")
ACTIVE = ("twin:active1", "twin:active2")
"""These are written after every update, the occasional ones in turn, and the dormant ones never again."""
TWINS = (*DORMANT, *OCCASIONAL, *ACTIVE)

OUTAGES = (
    NOT_RUNNING,
    OUTCOME_UNKNOWN,
    TRY_AGAIN,
    "no reply to",
    "exited before it answered",
    "while it loaded",
    "was restarted just after",
    "`group` must be a partition group",  # from a node that has just started, and has yet to hear of a split
)
"""How a change says that a fault has stopped it. Any other error counts as a refusal."""

LAST_LINES = ("loading the new version", "announcing", "(1 of", "(2 of")
"""A killed reload has shown a line of progress with one of these."""


class Killed(BaseException):
    """Ends a command without letting it clean up."""


def _newest(plugins: list[GroupPlugin]) -> str:
    return max((plugin.version for plugin in plugins), key=lambda version: len(lineage(version)))


def _is_mixed(plugins: list[GroupPlugin]) -> bool:
    return len({plugin.version for plugin in plugins}) > 1


class Updates(Feature):
    """One developer makes one change at a time, and the groups run at most two adjacent versions."""

    def __init__(self, run) -> None:
        super().__init__(run)
        self._is_busy = False
        self._occasional = cycle(OCCASIONAL)

    def inherit(self, former: Updates) -> None:
        """A backup can be from the middle of a canary, which `repair` then has to finish."""
        self.has_steps |= former.has_steps

    def prepare(self) -> None:
        self._write(self.run.players[0], TWINS)
        self.run.players[0].ask("updates.release_wisps")
        self.run.scripts.wait(lambda: not self.run.players[0].open, 5)

    @action(1.2, blocks=True)
    def reload(self, turn: Turn) -> None:
        with self._alone():
            self._advance(turn, "all")

    @action(0.6, blocks=True)
    def killed_reload(self, turn: Turn) -> None:
        last_line = turn.pick(LAST_LINES)

        def show(line: str) -> None:
            if last_line in line:
                self.world.coverage["reloads_killed"] += 1
                raise Killed

        with self._alone(), suppress(Killed):
            self._advance(turn, "all", show)

    @action(0.8, blocks=True)
    def canary(self, turn: Turn) -> None:
        with self._alone():
            behind = self._running()
            if _is_mixed(behind):
                behind = [plugin for plugin in behind if plugin.version != _newest(behind)]
            self._advance(turn, str(turn.pick(behind).group))

    @action(0.8, blocks=True)
    def rollback(self, turn: Turn) -> None:
        with self._alone():
            self._roll_back(turn.player)

    @action(0.5, blocks=True)
    def replace_migration(self, turn: Turn) -> None:
        """Deploy a faulty migration, roll it back, and give its schema number to another one."""
        with self._alone():
            running = self._running()
            if _is_mixed(running) or _newest(running) not in lineage(FAULTY)[:-1]:
                return
            for version in lineage(FAULTY)[len(lineage(_newest(running))) : -1]:
                self._deploy(turn.player, version)
            self._deploy(turn.player, FAULTY, turn.pick(("all", "all", "0")))
            self.run.scripts.sleep(0.3)
            self._roll_back(turn.player)
            if _is_mixed(self._running()):
                return  # a group has split off just before the command, which has not named it
            self._deploy(turn.player, turn.pick(REPLACEMENTS))
            self.world.coverage["migrations_replaced"] += 1

    @action(0.5, blocks=True)
    def one_way_canary(self, turn: Turn) -> None:
        with self._alone():
            running = self._running()
            if len(running) > 1 and all(each.version == RELEASES[ONE_WAY].parent for each in running):
                self._force_one_way_canary(turn.player, str(turn.pick(running).group))

    @contextmanager
    def _alone(self) -> Iterator[None]:
        self.run.scripts.wait(lambda: not self._is_busy and self.world.primaries(), float("inf"), 0.1)
        self._is_busy = True
        try:
            yield
        finally:
            self._is_busy = False

    def _running(self) -> list[GroupPlugin]:
        return running_plugins(self.admin, self.admin.groups)

    def _write(self, player: Player, twins: Any) -> None:
        for twin in twins:
            player.ask("twin.write", twin=twin)

    def _advance(self, turn: Turn, groups: str, show: Callable[[str], None] = ignore) -> None:
        """Continue a canary, or else begin the next version."""
        running = self._running()
        newest = _newest(running)
        versions = [newest] if _is_mixed(running) else successors(newest)
        if not versions:
            self._roll_back(turn.player)
        elif newest == ONE_WAY:  # leaving out a group would need consent again
            self._deploy(turn.player, ONE_WAY)
        else:
            self._deploy(turn.player, turn.pick(versions), groups, show)

    def _deploy(
        self, player: Player, version: str, groups: str = "all", show: Callable[[str], None] = ignore
    ) -> None:
        reload = partial(reload_plugin, self.admin, PLUGIN, str(folder_of(version)), groups, show=show)
        with self._accepted(player, f"reload {version} in {groups}"):
            try:
                reload()
            except ClusterError as error:
                if "let moving entities arrive, and try again" not in str(error):
                    raise
                self.run.scripts.sleep(1)
                reload()

    def _roll_back(self, player: Player) -> None:
        """End a canary, or else return to the previous version, which after a rollback is the newer one."""
        running = self._running()
        newest = _newest(running)
        if newest == ONE_WAY:
            return
        ahead = [plugin for plugin in running if plugin.version == newest]
        groups = ",".join(str(plugin.group) for plugin in ahead)
        previous = {plugin.previous for plugin in ahead}
        parent = RELEASES[newest].parent
        can_roll_forward = not _is_mixed(running) and len(previous) == 1 and previous != {""}
        if (parent and previous == {parent}) or can_roll_forward:
            with self._accepted(player, f"rollback {newest} in {groups}"):
                roll_back_plugin(self.admin, PLUGIN, groups)

    def _force_one_way_canary(self, player: Player, groups: str) -> None:
        """Send entities to groups that cannot read them. That needs consent, and must not stop a worker."""
        folder = str(folder_of(ONE_WAY))
        try:
            reload_plugin(self.admin, PLUGIN, folder, groups)
        except ClusterError as error:
            if "wisp" not in str(error):
                raise
        else:
            raise Failure("a canary whose entities other groups cannot read is accepted")
        self.run.feature(Handlers).expected.append("wisp")
        reload_plugin(self.admin, PLUGIN, folder, groups, allow_harm=True)
        self.world.coverage["harmful_canaries"] += 1
        player.ask("updates.release_wisps")
        self.run.scripts.sleep(0.5)
        self.world.crash_all()

    @contextmanager
    def _accepted(self, player: Player, change: str) -> Iterator[None]:
        self.world.note(f"UPDATE {change}")
        try:
            yield
        except Retryable, OutcomeUnknown, WorkerUnavailable:
            raise
        except AmbiguousRollback as error:
            require("was cancelled before" in str(error), "a declared update is refused", change, error)
            raise
        except ClusterError as error:
            require(
                any(text in str(error) for text in OUTAGES), "a declared update is refused", change, error
            )
            raise
        self.world.coverage[f"{change.split()[0]}s"] += 1
        self._write(player, [*ACTIVE, next(self._occasional)])

    def repair(self) -> None:
        if not self.has_steps:
            return
        withdraw_if_unstarted(self.admin, PLUGIN)
        if _is_mixed(running := self._running()):
            self._deploy(self.run.players[0], _newest(running))

    def check_settled(self, stored: Stored) -> None:
        if self.has_steps:
            running = self._running()
            require(not _is_mixed(running), "an update cannot be finished", running)

    def check(self, stored: Stored) -> None:
        if self.has_steps:
            values = {
                twin: self.run.call(self.run.players[0], "twin.read", twin=twin)["result"] for twin in TWINS
            }
            require(len({*map(tuple, values.values())}) == 1, "twins disagree", values)
