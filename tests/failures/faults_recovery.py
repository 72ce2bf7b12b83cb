"""Faults after which a cluster recovers from PostgreSQL.

The most recently acknowledged writes may be lost, but the groups must form a consistent cut: a coin in
transit between two groups may neither vanish nor be in both.
"""

from __future__ import annotations

import time
import uuid
from pathlib import Path
from typing import Final

from tests.failures.audit import audit
from tests.failures.faults import Fault, KillAll
from tests.failures.inventory import PENDING_S, still_pending
from tests.failures.judge import Thresholds, judge
from tests.failures.judge_objects import AddError
from tests.failures.nodes import START_S, World, until
from tests.failures.restoring import dump, restored
from tests.failures.transcript import Transcript

ARCHIVED_S: Final = 30.0


def archive_all(world: World) -> float:
    """Wait until PostgreSQL has everything acknowledged so far, and return the current time.

    Every change so far belongs to the current round or an earlier one.
    """
    now, (present, _) = time.monotonic(), world.database.rounds()
    assert until("the archive", lambda: world.database.rounds()[1] >= present, ARCHIVED_S), (
        f"PostgreSQL has not completed round {present} in {ARCHIVED_S:g} s"
    )
    return now


class PowerFailure(KillAll):
    """All nodes lose power at once and boot again; then an operator runs `recover --all`."""

    name = "power-failure"
    needs_cuts = True

    def __init__(self) -> None:
        super().__init__()
        self._said = ""

    def strike(self, world: World) -> None:
        self.kept_until = archive_all(world)
        super().strike(world)

    def heal(self, world: World) -> None:
        for node in world.nodes.values():
            node.boot_id = str(uuid.uuid4())
            node.start()
        until("all nodes", lambda: _all_living(world), START_S)
        until("a recovered cluster", lambda: self._recovered(world), START_S)
        for node in world.nodes.values():
            node.wait_up()

    def _recovered(self, world: World) -> bool:
        done = world.nodes["n1"].run("recover", "--all", "--yes")
        self._said += done.stdout + done.stderr
        return done.returncode == 0

    def why_ineffective(self, world: World) -> str:
        why = "" if "is in era" in self._said else f"no group was recovered: {self._said}"
        return super().why_ineffective(world) or why


def _all_living(world: World) -> bool:
    status = world.status()
    return status is not None and all(row["state"] == "alive" for row in status["nodes"])


class DumpAndRestore(Fault):
    """Dumps PostgreSQL under load. Another cluster that is started from the dump must have all coins."""

    name = "dump-restore"

    def __init__(self) -> None:
        super().__init__()
        self._file = Path()
        self._archived_at = 0.0

    def prepare(self, world: World) -> None:
        self._file = world.folder / f"copy{time.monotonic_ns()}.dump"

    def strike(self, world: World) -> None:
        self._archived_at = archive_all(world)
        dump(world, self._file)

    def check_hidden_errors(self, world: World, transcript: Transcript, add_error: AddError) -> None:
        payers = [part for part in transcript.parts if part.role == "payer"]
        numbers = {part.number for part in payers}
        theirs = Transcript(payers, [record for record in transcript.records if record.client in numbers])
        with restored(world, self._file) as other:
            if calls := still_pending(other, {}):
                add_error("lost", f"calls are pending {PENDING_S:g} s after the dump was restored: {calls}")
            audit(other, theirs)
        self._file.unlink()
        demand = Thresholds(min_acked=0, unknown_share=1.0, in_flight=0, kept_until=self._archived_at)
        verdict = judge(theirs, demand)
        for kind, count in verdict.found.items():
            reasons = [reason for reason in verdict.reasons if reason.startswith(kind)]
            add_error(kind, f"in the restored cluster, {'; '.join(reasons)}", count)

    def why_ineffective(self, world: World) -> str:
        return "" if self._file.stat().st_size else "the dump is empty"
