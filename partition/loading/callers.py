"""Gives the parameter `caller` of a client's method its one meaning: the user or avatar who calls.

Invariant: with `Rule.SERVER_FILLS_CALLER`, it is not among the parameters to which a request is bound, so a
client cannot send it, even under a former name. The forwarders of `object_methods` fill it in every edition.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import force_setattr, replace

from connserver.plugin.editions import NEWEST, Rule
from connserver.protocol.annotations import Primitive
from connserver.protocol.objects import Object
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.arguments import Parameter, Supplied
from partition.kernel.handlers.methods import Method

CALLER: Final = "caller"


def class_of_caller(method: Method, caller: Parameter) -> type[Object]:
    """Return the class that `caller` borrows. Raises PluginLoadError if it has another annotation."""
    if caller.borrowed is None or caller.declared != Primitive("reference"):
        method.source.refuse(
            f"method {method.name}: annotate `{CALLER}` with the class of users or of an avatar, or use "
            "ctx.user"
        )
    return caller.borrowed


def reserve_callers(table: PluginTable) -> None:
    """Complete a table that has its client methods and its kind of users. Raises PluginLoadError."""
    methods = set(table.client_methods())
    creations = [room.create for room in table.rooms.values()]
    for handler in filter(None, [*table.client_handlers().values(), *creations, table.login]):
        if Rule.SERVER_FILLS_CALLER not in table.rules[handler.plugin]:
            _warn_if_sent(handler)
            continue
        # In place, because other entries of the table refer to it. `**fields` refuses the leading names.
        force_setattr(handler.signature, "leading", handler.signature.leading | {CALLER})
        if not handler.signature.takes(CALLER):
            continue
        is_login_or_join = handler not in methods
        if is_login_or_join or handler.fast:
            handler.source.refuse(
                f"{handler.name}: logins, joins and fast methods cannot borrow `{CALLER}`; use ctx.user, or "
                "give an argument that clients send another name"
            )
        _supply_caller(handler, table)


def _warn_if_sent(handler: Method) -> None:
    if handler.signature.takes(CALLER):
        handler.source.warn(
            f"{handler.name}: the client chooses `{CALLER}`, so a player can act as any other; declare "
            f"Plugin(…, edition={NEWEST}) to let the server fill it, use ctx.user, or rename the argument"
        )


def _supply_caller(method: Method, table: PluginTable) -> None:
    """Keep `caller` among what a method borrows, but remove it from the arguments."""
    declared = method.signature.parameters
    position = [each.name for each in declared].index(CALLER)
    supplied = _who_calls(method, class_of_caller(method, declared[position]), table)
    caller = replace(declared[position], keyword=True, supplied=supplied)
    # It is passed by name, so Python requires the same for the parameters after it.
    later = [replace(each, keyword=True) for each in declared[position + 1 :]]
    parameters = (*declared[:position], *later)
    borrows = tuple(each for each in (caller, *parameters) if each.borrowed)
    force_setattr(method, "signature", replace(method.signature, parameters=parameters, borrows=borrows))


def _who_calls(method: Method, cls: type[Object], table: PluginTable) -> Supplied:
    """Return what fills a `caller` of this class: the user, or else the avatar whose method it is."""
    if issubclass(table.kind_of_user().cls, cls):
        return "user"
    world = table.worlds.get(method.room)
    if world is None or not issubclass(world.avatar.cls, cls):
        method.source.refuse(
            f"method {method.name}: the user who calls it is no {cls.__name__}; annotate `{CALLER}` with the "
            "class of the kind that has user=True"
        )
    return "me"
