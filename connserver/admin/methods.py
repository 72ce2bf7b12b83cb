"""Calls the internal methods of plugins, through which operations reach parts such as `Moderation`."""

from __future__ import annotations

from msgspec import ValidationError, convert

from connserver.admin.client import Admin
from connserver.admin.operations import stamped
from connserver.cluster.admin_api.base import GameFields, GameValue
from connserver.cluster.admin_api.objects import CallMethod, ListInternalMethods
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, named_id


@stamped
def call_method(
    admin: Admin, oid: int, method: str, fields: GameFields, name: str = "", *, awaits_reply: bool = False
) -> GameValue:
    """Run an internal method on an object. With `name`, the method may create that named object."""
    group = admin.groups.of(oid)
    operator = admin.operator.name
    return admin.call(
        CallMethod(
            group=group,
            oid=format_oid(oid),
            method=method,
            fields=fields,
            name=name,
            operator=operator,
            awaits_reply=awaits_reply,
        )
    )


def call_named(admin: Admin, kind: str, name: str, method: str, fields: GameFields) -> GameValue:
    """Run an internal method on the object of this kind and name."""
    return call_method(admin, named_id(kind, name), method, fields, name)


def parse_reply[ResultT](reply: object, reply_type: type[ResultT]) -> ResultT:
    """Convert what a method of a part has returned to a record."""
    try:
        return convert(reply, reply_type)
    except ValidationError as error:
        raise ClusterError(
            f"cannot read the reply of a plugin's internal method: {error}; use the cs-cluster of the "
            "version that the cluster runs"
        ) from None


def find_parts(admin: Admin, group: int, method: str) -> list[str]:
    """Return the parts that have this internal method in a group, each with its plugin: "gems.chat"."""
    ending = f".{method}"
    names = admin.call(ListInternalMethods(group=group, ending=ending)).methods
    return [name.removesuffix(ending) for name in names]


def part_name(part: str) -> str:
    """Return the name of a part without its plugin. The names of the part's kinds begin with it."""
    return part.partition(".")[2]
