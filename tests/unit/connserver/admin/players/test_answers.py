"""Online counts, display names, and the group, node and gateways of a player."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Plugin, parts
from connserver.admin.players.details import PlayerRoute, show_user
from connserver.admin.players.users import display_names, list_users
from connserver.cluster.admin_api.status import GatewayStatus, NodeEndpoint
from connserver.errors import ClusterError, Unsupported
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.names import default_display_name
from connserver.testing import TestWorld
from tests.support.operator import WorldAdmin, operator
from tests.support.status import cluster_status, group_status

ONLINE = [f"on{number}" for number in range(7)]


@pytest.fixture
def world() -> TestWorld:
    plugin = Plugin("game", "1.0")
    parts.Profiles(plugin, "profile")
    world = TestWorld([plugin], groups=2)
    for number in range(9):
        world.drop(world.login(f"off{number}"))
    for name in ONLINE:
        world.login(name)
    world.login("on0").call("profile.set", name="Zoë")
    return world


def online_names(admin: WorldAdmin, search: str = "") -> list[str]:
    pages = [list_users(admin, search, limit=2, online=True)]
    while pages[-1].next:
        pages.append(list_users(admin, search, pages[-1].next, 2, online=True))
    return sorted(user.user for page in pages for user in page.users)


def test_online_players_are_listed_once_without_reading_the_others(world, monkeypatch):
    monkeypatch.delattr("partition.serving.commands.operator_requests.list_objects")
    assert online_names(operator(world)) == ONLINE
    assert online_names(operator(world), "zoe") == ["on0"]
    assert online_names(operator(world), "N3") == ["on3"]


def test_a_player_is_online_until_the_last_session_disconnects(world):
    first, second = world.login("ann"), world.login("ann")
    world.drop(first)
    assert online_names(operator(world), "ann") == ["ann"]
    world.drop(second)
    assert online_names(operator(world), "ann") == []
    world.resume(first)
    assert online_names(operator(world), "ann") == ["ann"]


def test_a_worker_that_ignores_online_lists_the_same_players(world):
    class Earlier(WorldAdmin):
        def answer(self, command: str, arguments: dict[str, Any]) -> Any:
            return super().answer(command, {key: arguments[key] for key in arguments.keys() - {"online"}})

    assert online_names(Earlier(world)) == ONLINE


def test_the_total_counts_all_stored_players_or_is_unknown(world):
    class SecondGroupIsDown(WorldAdmin):
        def answer(self, command: str, arguments: dict[str, Any]) -> Any:
            if arguments.get("group") == 1:
                raise ClusterError("group 1 is down")
            return super().answer(command, arguments)

    assert list_users(operator(world), limit=1, online=True).total == 16
    assert list_users(operator(world), "on3").total == 16
    page = list_users(SecondGroupIsDown(world), limit=1)
    assert (len(page.users), page.total) == (1, None)


def test_odd_names_do_not_hide_the_display_names_of_others(world):
    guest = world.guest("phone").user
    odd = ["", "x" * 5_000, "\ud800", "\0", "(erased)", "bot:1", "nobody", "player-nobody"]
    names = display_names(operator(world), ["on0", "on0", "on1", guest, *odd]).names
    assert names == {"on0": "Zoë", guest: default_display_name(guest)}


class Routed(WorldAdmin):
    gateway_names: list[str] | None = ["gw-b"]

    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        if command == "status":
            gateways = [
                GatewayStatus("n3", f"host:{port}", 1, name=name, pid=port, messages_per_s=0)
                for port, name in enumerate(("gw-a", "gw-b"), 9000)
            ]
            groups = [group_status(number, primary=f"n{number + 1}") for number in (0, 1)]
            return cluster_status(groups=groups, gateways=gateways)
        if command != "worker.user_gateways":
            return super().answer(command, arguments)
        if self.gateway_names is None:
            raise Unsupported("unknown command")
        return self.gateway_names


def test_the_route_of_a_player_has_whatever_is_known(world):
    admin = Routed(world)
    partition = partition_of(named_id("user", "on1"))
    group = admin.group_of("user", "on1")
    node = f"n{group + 1}"
    gateways = [NodeEndpoint("n3", "host:9001")]
    assert show_user(admin, "on1").route == PlayerRoute(partition, group, node, gateways)
    assert show_user(admin, "off1").route.gateways == []
    admin.gateway_names = None
    assert show_user(admin, "on1").route == PlayerRoute(partition, group, node, None)
