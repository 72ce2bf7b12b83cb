"""Runs the functions of a plugin's route, for a gateway's request or one from the ledger."""

from __future__ import annotations

from typing import Any

from connserver.errors import ClientError
from connserver.plugin.http import HttpRequest
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.names import user_name_problem
from partition.declared.plugin_table import HttpRoute, PluginTable, id_of_named
from partition.features.core import Core
from partition.features.ledger.entries import Slot
from partition.kernel.handlers import policies
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.objects.schema.kinds import USER


def select(core: Core, choose: Method, *arguments: HttpRequest) -> dict[str, Any]:
    """Return what a route's `key` and `on` functions find. Raises ClientError if they reject the request."""
    invocation = Invocation(policies.REQUEST, choose, None, SYSTEM_CALLER, partition=core.first_partition)
    invocation.positional = arguments
    outcome = core.executor.execute_now(invocation)
    if outcome.error is not None:
        raise outcome.error
    return outcome.result if isinstance(outcome.result, dict) else {}


def target_of(plugins: PluginTable, route: HttpRoute, name: str) -> int:
    """Return the ID of the object that `on` has named. Raises ClientError if it could not be created."""
    cls = route.run.signature.me
    assert cls is not None
    me = id_of_named(plugins.kinds.by_class.get(cls) or plugins.kind_of_user(), plugins, name)
    if route.run.create and me == named_id(USER, name) and (problem := user_name_problem(name)):
        raise ClientError("bad_argument", problem)
    return me


def handler_run(route: HttpRoute, me: int | None, name: str, slot: Slot, caller: Caller) -> Invocation:
    """Return the invocation of a route's handler, without the request."""
    invocation = Invocation(policies.HTTP_ROUTE, route.run, me, caller, partition=partition_of(slot.first))
    invocation.named = name if route.run.create else ""
    return invocation
