"""Collects a user's data for `ctx.export_user` and `cs-cluster user export`.

The `on_export` handlers run on the user object and can ask for data from other partitions with `ctx.call`.
Those calls are taken out of the handlers' effects and listed as *pending*. For a client they are made one
after the other, each from the continuation of the one before, so an export needs no stored state of its own.
The command line makes them itself.

Only an operator's export is complete. A player's has nothing that their client could not see anyway, besides
what the game's own handlers return.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import msgpack

from connserver.plugin.results import Reply, Result
from connserver.plugin.values import outgoing
from connserver.protocol.ids import format_oid, parse_oid
from connserver.protocol.model import Message
from connserver.protocol.objects import Object
from partition.context.entities import exported_fields
from partition.kernel.handlers.effects import Call

if TYPE_CHECKING:
    from partition.context.context import RunContext

COLLECT: Final = "cs.export"
"""The internal method that returns `{export, pending}` for an operator."""
CONTINUE: Final = "cs.export.continue"

Export = dict[str, Any]
Pending = dict[str, Any]
"""A call (`target`, `method`, `arguments`) whose result belongs at `export["data"][section][key]`."""


def export_user(context: RunContext, user: Object) -> Export | Reply:
    """Return the export, or a Reply that will deliver it."""
    collected = _collect(context, user)
    return _proceed(context, collected["export"], collected["pending"])


def value_of(result: Any) -> Any:
    """What a called method returned, without the map around a value that is not one."""
    return result["result"] if isinstance(result, dict) and list(result) == ["result"] else result


def _collect(context: Any, me: Object) -> dict[str, Any]:
    for_player = not context._is_operators_export()
    fields = exported_fields(me, context.plugins.kind_of_user(), for_player=for_player)
    data: dict[str, Any] = {}
    pending: list[Pending] = []
    for handler in context.plugins.exports:
        section = dict(handler.function(context, me) or {})
        for key, value in section.items():
            if isinstance(value, Reply):
                call = context.take_back(value)
                target = format_oid(call.target)
                place = {"section": handler.name, "key": key}
                pending.append(
                    {**place, "target": target, "method": call.method, "arguments": call.arguments}
                )
                section[key] = None
        if section:
            data.setdefault(handler.name, {}).update(section)
    export = {
        "user": me.named,
        "exported_at": context.now,
        "fields": fields,
        "data": data,
    }
    if not for_player:  # a role can mark a suspect
        export["roles"] = sorted(context.roles_of(me))
    if payments := context._environment.people.payments(me.oid):
        export["payments"] = payments
    return {"export": outgoing(export), "pending": pending}


def _proceed(context: RunContext, export: Export, pending: list[Pending]) -> Export | Reply:
    if not pending:
        return export
    call = pending[0]
    arguments: Message = {**call["arguments"], "export_state": msgpack.packb([export, pending])}
    reply = context.next_reply()
    context.add(
        Call(
            target=parse_oid(call["target"]),
            origin=context.me or 0,
            method=call["method"],
            arguments=arguments,
            then=CONTINUE,
            deferred=False,
        )
    )
    return reply


def _continue(context: Any, me: Object, result: Result, export_state: bytes) -> Export | Reply | Result:
    export, (call, *pending) = msgpack.unpackb(export_state)
    if result.error not in ("", "not_found"):  # an export that silently lacks a part would be worse than none
        reason = f"the export is incomplete, because {call['method']} failed: {result.reason}"
        return replace(result, reason=reason)
    export["data"][call["section"]][call["key"]] = value_of(result.value)
    return _proceed(context, export, pending)


EXPORT_METHODS: Final[dict[str, Callable[..., Any]]] = {COLLECT: _collect, CONTINUE: _continue}
