"""Operators undo players' actions, areas, and undos. The books must still balance."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime
from uuid import UUID

from connserver.admin import changes
from connserver.admin.history.change import Change
from connserver.admin.plugins.change import running_plugins
from connserver.admin.undo.operations import prepare_undo, run_undo
from connserver.admin.undo.plan import Plan
from connserver.cluster.messages import Image
from connserver.errors import StalePlan, StateChanged
from connserver.world.maps.chunks import read_changes
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.cluster.history import History
from tests.simulation.swarm.cluster.world import START
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.releases import edits_of
from tests.simulation.swarm.stored import HOLDERS, fields_of

ATTEMPTS = 3
COUNTERS = ("minted", "forged")


def _tickets_in(image: Image | None) -> Counter[str]:
    if image is None or not image.data or image.kind not in HOLDERS:
        return Counter()
    return Counter(fields_of(image).get("tickets"))


def _stamped_by(changes: list[Change]) -> Counter[str]:
    stamped = Counter[str]()
    for change in changes:
        stamped.update(_tickets_in(change.after))
        stamped.subtract(_tickets_in(change.before))
    return +stamped


def _advises_repeating(plan: Plan) -> bool:
    return any("went on after the plan" in text for text in plan.remaining)


class Undo(Feature):
    """`tickets` has those that an undo may have removed, which the other oracles then do not expect.

    `kept` has those of the actions that a repeated plan has listed as staying.
    """

    def __init__(self, run) -> None:
        super().__init__(run)
        self.tickets: set[str] = set()
        self.kept: set[str] = set()

    def patches(self) -> list[Patch]:
        return History(self.world).patches() if self.has_steps else []

    @action(0.7, blocks=True)
    def user(self, turn: Turn) -> None:
        since = self._since(turn)
        self.run.scripts.sleep(0.5)
        undo, plan = self._undo_user(turn.player.name, since)
        if _advises_repeating(plan):
            _, repeated = self._undo_user(turn.player.name, since)
            for kept in repeated.stays:
                self.kept.update(_stamped_by(kept.changes))
        if turn.dice % 3 == 0:
            self._revert(undo)
        changes.user_history(self.admin, turn.player.name, limit=5)

    def _undo_user(self, name: str, since: str, attempts: int = ATTEMPTS) -> tuple[UUID, Plan]:
        try:
            plan = prepare_undo(self.admin, name, since, counters=COUNTERS)
            return self._execute(plan), plan
        except StalePlan, StateChanged:
            if attempts == 1:
                raise
            return self._undo_user(name, since, attempts - 1)

    def _revert(self, undo: UUID) -> None:
        plan = prepare_undo(self.admin, action=str(undo), counters=COUNTERS)
        self._execute(plan)
        if _advises_repeating(plan):
            self._execute(prepare_undo(self.admin, action=str(undo), counters=COUNTERS))

    @action(0.3, blocks=True)
    def area(self, turn: Turn) -> None:
        """Restore the mine. It has no gold, which the restore of an area does not conserve."""
        since = self._since(turn)
        self.run.scripts.wait(self._is_dug, 2, every_s=0.3)
        (plugin,) = running_plugins(self.admin, [0])
        name = "quarry" if "names" in edits_of(plugin.version) else "mine"
        self._execute(prepare_undo(self.admin, area="all", map=name, since=since))

    def _is_dug(self) -> bool:
        return any(
            "floor" in read_changes(chunk["changes"]) for chunk in self.run.stored().all("realm-chunk")
        )

    def _since(self, turn: Turn) -> str:
        return datetime.fromtimestamp(int(START + self.world.now) - turn.pick((0, 1, 3)), UTC).isoformat()

    def _execute(self, plan: Plan) -> UUID:
        for undone in plan.undone:
            stamped = _stamped_by(undone)
            self.tickets.update(stamped)
            self.world.note(f"UNDOING {[(change.called, change.kind) for change in undone]} {[*stamped]}")
        undo = run_undo(self.admin, plan=plan)
        self.world.coverage["undone_actions"] += len(plan.undone)
        return undo
