"""Compares the declarations of the admin API with the answers of a running cluster."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.admin.client import Admin
from connserver.admin.plugins.retries import call_with_progress
from connserver.cluster.admin_api import incidents, objects, players, plugins, recovery, status, topology
from connserver.cluster.admin_api.base import Request, json_default
from connserver.errors import NotFound
from connserver.plugin.package import pack
from tests.support.cluster import wait_for


def call_exactly[ResultT](admin: Admin, request: Request[ResultT]) -> ResultT:
    """Send a request, and assert that its result record prints the same JSON as the map on the wire."""
    wire = admin.send(request.command.name, request.arguments(), request.command.timeout_s)
    result = request.parse_result(wire)
    printed, sent = (json.dumps(each, default=json_default, sort_keys=True) for each in (result, wire))
    assert printed == sent, request
    return result


def check_declarations(admin: Admin, *, user: str, room: str, plugin: Path) -> None:
    """Send the requests that leave the cluster usable. `user` is in `room`, and `plugin` is attached."""
    _check_cluster(admin)
    _check_world(admin, user, room)
    _check_plugins(admin, plugin)


def _check_cluster(admin: Admin) -> None:
    for request in (
        status.GetStatusSummary(),
        status.GetStatus(),
        status.ListRoutes(),
        status.FindRoute(target="0:1"),
        status.GetNodeUsage(group=0),
        status.GetWorkerUsage(group=0),
        topology.GetActiveSettings(),
        topology.FinishUpgrade(),
    ):
        call_exactly(admin, request)
    wait_for("the incidents", lambda: call_exactly(admin, incidents.ReadIncidents(0)).lines is not None)
    wait_for(
        "the group's archive",
        lambda: isinstance(call_exactly(admin, recovery.InspectReplica(0)).archive, recovery.GroupArchive),
    )
    wait_for(
        "the world's archive",
        lambda: isinstance(call_exactly(admin, recovery.InspectArchive(0)), recovery.WorldArchive),
    )


def _check_world(admin: Admin, user: str, room: str) -> None:
    home, host = admin.group_of("user", user), admin.group_of("room", room)
    (player,) = call_exactly(admin, players.ListUsers(group=home, user=user)).rows
    assert call_exactly(admin, players.ListSessions(group=home, search=user, limit=5)).rows
    assert call_exactly(admin, players.ListRooms(group=host)).rows
    assert call_exactly(admin, players.ListMembers(group=host, room=room)).rows == [user]
    assert call_exactly(admin, players.ChangeRoles(group=home, user=user, add=["x"])).roles == ["x"]
    assert call_exactly(admin, objects.ListObjects(kind=player.kind, limit=5)).rows
    declared = admin.call(objects.ListKinds(group=home))
    assert player.kind in declared.kinds and declared.details is not None

    created = call_exactly(admin, objects.PutObject(kind=player.kind, fields={}, near=player.oid)).oid
    for request in (
        objects.GetObject(oid=player.oid),
        objects.GetTransients(group=home, oid=player.oid),
        objects.GetObject(oid=created),
        objects.DeleteObject(oid=created, operator="anna"),
        objects.ListInternalMethods(group=home),
        objects.GetClientApi(group=home),
        objects.ListParkedCalls(group=home),
        objects.GetLogPosition(group=home),
        *(objects.ListUndos(group=group) for group in admin.groups),
        players.ListErasures(group=home),
        players.LimitPlayers(group=0, limit=0),
        players.GetOccupancy(group=home),
        players.ListPlayerObjects(group=home, users=[user], kinds=[]),
        players.ListUserGateways(group=home, oid=player.oid),
        players.CloseRoom(group=host, room=room),
        players.KickUser(group=home, oid=player.oid),
    ):
        call_exactly(admin, request)
    # The code must survive forwarding: one of the groups has its primary on another node.
    for first in admin.groups.firsts:
        with pytest.raises(NotFound):
            admin.call(objects.GetObject(oid=f"{first}:987654321"))


def _check_plugins(admin: Admin, plugin: Path) -> None:
    node, code = admin.call(status.ListRoutes()).routes[0].node, pack(plugin).data
    for request in (
        plugins.ListPlugins(),
        plugins.ListGroupPlugins(group=0),
        plugins.CheckPluginChange(group=0, node=node, action="reload", name=plugin.name, code=code),
        plugins.PreloadPluginChange(group=0, node=node, action="reload", name=plugin.name, code=code),
        plugins.ReleaseQuarantine(group=0, incident="none"),
        plugins.ListSecrets(group=0),
        *(plugins.RemoveSecret(group=group, name="API_KEY") for group in admin.groups),
    ):
        # A check that takes over a second answers with its progress, and must be asked again.
        call_with_progress(Mock(call=partial(call_exactly, admin)), 0, request, print)
