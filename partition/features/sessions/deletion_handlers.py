"""`on_delete` handlers that take the deleted user object, in a parameter that is annotated with its kind.

The object's last image stays with a handler that must run again. It is read like a stored object, so
migrations apply to it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_origin

from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.protocol.ids import named_id
from connserver.protocol.references import Ref
from partition.declared.plugin_table import PluginTable
from partition.kernel.handlers.invocation import Invocation, about_user
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import Policy
from partition.messages.callers import Caller
from partition.objects.schema.kinds import USER
from partition.objects.tracking.decoded_fields import NEW_OBJECT
lazy from partition.context.context import RunContext


class _WithLastFields(Struct, frozen=True):
    """Passes a handler its own copy of the user object, which belongs to no transaction."""

    function: Callable[..., Any]
    parameter: str

    def __call__(self, ctx: RunContext, name: str, last: Image | None, /, **arguments: Any) -> Any:
        kind = ctx.plugins.kind_of_user()
        user = kind.make(named_id(USER, name), name, {}) if last is None else kind.load(last)
        user._draft = NEW_OBJECT  # so that each container is decoded only once
        return self.function(ctx, **arguments, **{self.parameter: user})


def with_last_fields(method: Method, table: PluginTable) -> Method:
    """Prepare an `on_delete` handler, once the kind of users is known. Raises PluginLoadError."""
    if not method.signature.borrows:
        return method
    user, *others = method.signature.borrows
    is_user = user.borrowed is not None and issubclass(table.kind_of_user().cls, user.borrowed)
    if others or not is_user or get_origin(user.annotation) is not Ref:
        method.source.refuse(
            f"{method.name}: an on_delete handler cannot borrow objects, and receives only the deleted user; "
            "annotate one parameter with the kind that has user=True, and reach other objects with ctx.call"
        )
    parameters = (replace(each, keyword=True) for each in method.signature.parameters if each is not user)
    signature = replace(method.signature, parameters=tuple(parameters), borrows=())
    return replace(method, function=_WithLastFields(method.function, user.name), signature=signature)


def reads_last_fields(method: Method) -> bool:
    """Whether an `on_delete` handler takes the user object."""
    return isinstance(method.function, _WithLastFields)


def about_deleted_user(
    policy: Policy, method: Method, name: str, caller: Caller, last: Image | None, *, temporary: bool
) -> Invocation:
    """Return the invocation of an `on_delete` handler. Without a `last` image, it sees the defaults."""
    invocation = about_user(policy, method, name, caller, temporary=temporary)
    invocation.positional = (name, last) if reads_last_fields(method) else ()
    return invocation
