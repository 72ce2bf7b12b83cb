"""Operators see in a backup what a worker showed them at that moment."""

from __future__ import annotations

from contextlib import closing

import msgpack
import pytest
from msgspec.structs import replace

from connserver import Object, Plugin, Ref, sensitive
from connserver.admin.objects import delete_object, get_object, list_objects
from connserver.admin.past.answers import PastAdmin
from connserver.admin.past.object_file import ObjectFile
from connserver.admin.players.details import show_user
from connserver.admin.players.users import change_roles
from connserver.cluster.admin_api.objects import KindDetails
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.parts import Accounts
from partition.testing import TestWorld
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.compatibility.fixed_options import remember_options
from partition.versions.plugin_set import PLUGIN_SET_KIND, PluginSet, plugin_set_oid
from tests.support.accounts import register
from tests.support.operator import operator
from tests.support.realm import enter, field, realm

plugin = Plugin("game", "1")
Accounts(plugin, "account")


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
    email: str = sensitive("")


@plugin.kind("pet")
class Pet(Object):
    owner: Ref[Player] | None = None


@plugin.method("game.begin")
def begin(ctx, me: Player):
    me.gold = 500
    me.email = "ann@example.com"
    ctx.objects.create(Pet, owner=me)
    ctx.objects.create(Pet)


@pytest.fixture
def past_of(tmp_path):
    def open_past(world, present=None, *, has_declarations=True):
        groups = world._cluster.groups
        images = [image for group in groups for image in group.store.images()]
        if has_declarations:
            table = groups[0].plugins
            stored = PluginSet(
                declarations=declarations_of(table).packed(), fixed=remember_options({}, table)
            )
            images.append(Image(plugin_set_oid(0), PLUGIN_SET_KIND, 1, msgpack.packb(stored.fields())))
        file.fill(images)
        return PastAdmin(operator(world).config, file, present)

    with closing(ObjectFile(tmp_path / "objects")) as file:
        yield open_past


@pytest.fixture
def world():
    world = TestWorld([plugin])
    register(world, "ann").call("game.begin")
    return world


def test_a_player_is_found_by_account_name_with_roles_and_objects(world, past_of):
    live = operator(world)
    change_roles(live, "ann", ["builder"], [])
    past = past_of(world)
    player = show_user(past, "ann").player
    assert player == replace(show_user(live, "ann").player, connected=False, group=0)
    user, *others = past.objects_of(player.user)
    assert user.fields == {"gold": 500, "email": "(hidden)"}
    assert [stored.kind for stored in others].count("pet") == 1


def test_objects_are_masked_and_paged_as_by_a_worker(world, past_of):
    past = past_of(world)
    first = list_objects(past, limit=2)
    assert first.rows + list_objects(past, after=first.next).rows == list_objects(operator(world)).rows
    assert not list_objects(past, search="example.com").rows
    with pytest.raises(ClusterError, match="does not execute"):
        delete_object.function(past, first.rows[0].oid)


def test_a_field_that_has_become_sensitive_is_hidden(world, past_of):
    present = KindDetails(user="player", payments=[], declared={}, sensitive={"player": ["gold"]})
    (user,) = list_objects(past_of(world, present), "player").rows
    assert user.fields == {"gold": "(hidden)", "email": "(hidden)"}


def test_nothing_is_shown_if_the_sensitive_fields_are_unknown(world, past_of):
    with pytest.raises(ClusterError, match="which fields are sensitive"):
        past_of(world, has_declarations=False)


def test_an_avatar_is_followed_to_its_zone(past_of):
    world = TestWorld([realm(field(start=[(30, 10)])).plugin], 4)
    enter(world, "ann")
    past = past_of(world)
    (avatar,) = show_user(past, "ann").avatars
    assert get_object(past, avatar.oid) == get_object(operator(world), avatar.oid)
