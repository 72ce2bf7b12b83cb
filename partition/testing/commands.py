"""Runs an operator's commands in a `TestWorld`, through the handlers that a worker uses."""

from __future__ import annotations

from connserver.cluster.admin_api.objects import CallMethod
from connserver.cluster.admin_api.players import ChangeRoles
from connserver.limits import BOT_ROLE, GUEST_ROLE
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.model import Message, Value
from partition.messages.operations import Return, error_of
from partition.objects.transaction import ObjectLent
from partition.serving.commands.operator_requests import GROUP_HANDLERS
from partition.serving.commands.waiting_commands import StartsTransaction
from partition.testing.cluster import Cluster


def grant_roles(cluster: Cluster, user: str, roles: list[str]) -> None:
    """Do what `cs-cluster user role` does, but ignore the roles that only a login can give."""
    if granted := [role for role in roles if role not in (GUEST_ROLE, BOT_ROLE)]:
        group = cluster.groups[cluster.group_of(named_id("user", user))]
        GROUP_HANDLERS.run(ChangeRoles(group=group.group, user=user, add=granted), group, cluster.now)
        cluster.settle()


def call_object(cluster: Cluster, oid: int, name: str, method: str, fields: Message) -> object:
    """See `TestWorld.call_object`. With `name`, the method may create that named object."""
    cluster.wait(lambda: oid not in cluster.store(oid).lent)
    group = cluster.groups[cluster.group_of(oid)]
    request = CallMethod(group=group.group, oid=format_oid(oid), method=method, fields=fields, name=name)
    try:
        result = GROUP_HANDLERS.run(request, group, cluster.now)
    except ObjectLent:
        raise TimeoutError(f"{method}: a transaction holds the object; call it after `hold`") from None
    except StartsTransaction as transaction:
        return transaction.encode(_await(cluster, transaction, method))
    cluster.settle()
    return result


def _await(cluster: Cluster, transaction: StartsTransaction, method: str) -> Value:
    answers: list[Return] = []
    number = cluster.group_of(transaction.origin)
    group = cluster.groups[number]
    transaction.start(group, lambda result, returned: answers.append(returned))
    cluster.settle()
    cluster.wait(lambda: bool(answers) or cluster.groups[number] is not group)
    if not answers:
        if cluster.groups[number] is not group:
            return None  # commands wait in memory, so the crash has lost the result
        raise TimeoutError(f"{method}: its transaction is still waiting; call it after `hold`")
    if (error := error_of(answers[0].error)) is not None:
        raise error
    value: Value = answers[0].value
    return value
