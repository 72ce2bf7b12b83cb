"""Bugs that the pairs must detect, each with a case that shows it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple
from unittest.mock import patch

from connserver.admin.plugins import plugin_secrets
from connserver.admin.plugins.rollback_target import RollbackChoice
from connserver.cluster.plugin_changes import ChangeRecords
from partition.process import plugin_commands
from partition.serving.commands import operator_requests
from partition.serving.drain import DrainStage
from partition.serving.primary import Primary
from tests.simulation.swarm.cluster.environment import Patch

_split_now = Primary._split_now
_resume = Primary.resume


class Mutation(NamedTuple):
    """`symptom` is part of the failure's message."""

    patches: list[Patch]
    case: str
    symptom: str


def _skip(*arguments: object, **named: object) -> None:
    pass


def _remember_drain(primary: Any) -> None:
    primary.was_drained = primary.is_drained
    _resume(primary)


def _split_as_drained(primary: Any, *arguments: Any) -> None:
    """After a cancelled handoff, take a split's drain for done, so that it never ends the grant."""
    _split_now(primary, *arguments)
    if primary.draining and getattr(primary, "was_drained", False):
        primary._drain.stage = DrainStage.DONE


MUTATIONS = {
    "reload_misses_new_group": Mutation(
        [(plugin_commands, "require_stamp", _skip)],
        "reload/reload@0/split0/promote@0",
        "a payment arrives with a wrong amount",
    ),
    "write_to_former_group": Mutation(
        [(operator_requests, "require_stamp", _skip), (operator_requests, "require_ownership", _skip)],
        "write/call@0/split0/promote@0",
        "is not the committed state",
    ),
    "cancelled_handoff_blocks_split": Mutation(
        [(Primary, "resume", _remember_drain), (Primary, "_split_now", _split_as_drained)],
        "handoff/failover@0/lagging_target",
        "a command does not end",
    ),
    "secret_not_compared": Mutation(
        [(plugin_secrets, "_update_time", _skip)], "secret/secret.set@1/remove_secret", "leave groups apart"
    ),
    "rollback_ignores_pending_reload": Mutation(
        [(RollbackChoice, "cancel_unstarted_change", _skip)],
        "reload/check@0/rollback",
        "a rollback chooses the wrong version",
    ),
    "open_change_not_shown": Mutation(
        [(ChangeRecords, "open", lambda records: [])], "reload/reload@1/kill", "the status does not say so"
    ),
}


@contextmanager
def planted(name: str | None) -> Iterator[None]:
    with ExitStack() as stack:
        if name is not None:
            for each in MUTATIONS[name].patches:
                stack.enter_context(patch.object(*each))
        yield
