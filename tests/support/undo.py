"""Runs `undo` on a `TestWorld` whose history is stored in a real PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from connserver.admin.client import Admin
from connserver.admin.history import reading as history_reading
from connserver.admin.history.declarations import Declarations
from connserver.cli.history.undo import Undos
from connserver.protocol.ids import even_groups
from partition.serving.operator_requests import operate
from partition.testing import TestWorld
from partition.testing.world import Source
from tests.integration.recorded import DAYS, GROUPS, SAMPLE, reading, recorded_world


class Operator:
    """Sends the command line's requests to the groups of the world."""

    def __init__(self, world: TestWorld) -> None:
        self.world = world
        self.groups = even_groups(GROUPS)

    def ask(self, command: str, **arguments: Any) -> Any:
        group = self.world._cluster.groups[arguments.pop("group")]
        answer = operate(group, command, arguments, self.world.now)
        self.world._cluster.settle()
        return answer


@contextmanager
def operated(dsn: str, plugins: Sequence[Source] = (SAMPLE,)) -> Iterator[tuple[TestWorld, Undos]]:
    """The world and its operator's undos."""
    config = SimpleNamespace(
        cluster=SimpleNamespace(partition_groups=GROUPS), storage=SimpleNamespace(history_days=DAYS)
    )

    def open_history(_config: Any, _locations: Any, cluster: Admin, *, common: bool = False) -> Any:
        return reading(dsn, Declarations.read(cluster), common=common)

    with recorded_world(dsn, plugins) as world, patch.object(history_reading, "open_history", open_history):
        yield world, Undos(cast(Any, config), cast(Any, None), cast(Admin, Operator(world)))


def moment(world: TestWorld) -> datetime:
    world.advance(1)
    return datetime.fromtimestamp(world.now, UTC)
