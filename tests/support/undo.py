"""Runs undos on a `TestWorld` whose history is stored in a real PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Any
from unittest.mock import patch
from uuid import UUID

from connserver.admin.client import Admin
from connserver.admin.history.declarations import Declarations
from connserver.admin.history.reading import HistoryReader
from connserver.admin.undo import area, execution, selection
from connserver.admin.undo.plan import Options, Plan
from connserver.cluster.admin_api.objects import BeginUndo
from connserver.cluster.admin_api.worlds import DescribeArea
from partition.features.administration.objects import put_object
from partition.messages.callers import SYSTEM_CALLER
from partition.testing import TestWorld
from partition.testing.deployment import Source
from tests.support.operator import operator
from tests.support.recorded import SAMPLE, reading, recorded_world

NO_OPTIONS = Options()


@dataclass
class Undos:
    """Plans and executes undos as an operator."""

    admin: Admin

    def plan(self, user: str, since: datetime, options: Options = NO_OPTIONS) -> Plan:
        return selection.plan_user(self.admin, user, since, options)

    def plan_action(self, action: UUID) -> Plan:
        return selection.plan_action(self.admin, action, NO_OPTIONS)

    def plan_area(self, since: datetime, options: Options = NO_OPTIONS, **where: Any) -> Plan:
        return area.plan_area(self.admin, DescribeArea(group=0, **where), since, options)

    def execute(self, plan: Plan) -> UUID:
        return execution.execute(self.admin, plan)

    def execute_after(self, plan: Plan, race: Callable[[], object]) -> UUID:
        """Execute a plan, and let `race` happen after the last look at the history."""
        call = self.admin.call

        def call_late(request: Any, **options: Any) -> Any:
            if isinstance(request, BeginUndo):
                race()
            return call(request, **options)

        with patch.object(self.admin, "call", call_late):
            return self.execute(plan)


@contextmanager
def operated(
    dsn: str, plugins: Sequence[Source] = (SAMPLE,), **options: Any
) -> Iterator[tuple[TestWorld, Undos]]:
    """Yield a world, and the means to undo actions in it."""

    def open_history(admin: Admin, *, consistent: bool = False) -> AbstractContextManager[HistoryReader]:
        return reading(dsn, Declarations.read(admin), consistent=consistent)

    with (
        recorded_world(dsn, plugins, **options) as world,
        patch.object(selection, "open_history", open_history),
        patch.object(area, "open_history", open_history),
        patch.object(execution, "open_history", open_history),
    ):
        yield world, Undos(operator(world))


def put_by_game(world: TestWorld, target: Any, **fields: Any) -> None:
    """Like `world.put`, but the history does not name an operator, whose changes an undo protects."""
    with patch("partition.testing.world.put_object", partial(put_object, caller=SYSTEM_CALLER)):
        world.put(target, **fields)


def moment(world: TestWorld) -> datetime:
    world.advance(1)
    return datetime.fromtimestamp(world.now, UTC)
