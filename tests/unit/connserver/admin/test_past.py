"""Operators see in a backup what a worker showed them at that moment."""

from __future__ import annotations

from contextlib import closing
from random import Random

import msgpack
import pytest
from msgspec.structs import replace

from connserver import Object, Plugin, Ref, RoomObject, sensitive
from connserver.admin.objects import delete_object, get_object, list_objects
from connserver.admin.past import answers, object_file
from connserver.admin.past.answers import PastAdmin
from connserver.admin.past.object_file import ObjectFile
from connserver.admin.players.details import show_user
from connserver.admin.players.users import change_roles
from connserver.cluster.admin_api.objects import KindDetails
from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.parts import Accounts
from connserver.protocol.ids import LOCALS, PARTITIONS, object_id, partition_of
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


@plugin.room("match", members=(1, 2))
class Match(RoomObject):
    pass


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


def test_a_room_is_found_by_its_name(world, past_of):
    register(world, "bob").join("match:k3")
    assert get_object(past_of(world), "match:k3") == get_object(operator(world), "match:k3")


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


def test_a_search_continues_through_its_batches_and_pages(world, past_of, monkeypatch):
    monkeypatch.setattr(answers, "SEARCH_BATCH", 2)
    for name in ("anna", "bob", "hannah"):
        register(world, name)
    past = past_of(world)
    first = list_objects(past, search="ann", limit=1)
    rest = list_objects(past, search="ann", after=first.next)
    assert len(rest.rows) > 2
    assert first.rows + rest.rows == list_objects(operator(world), search="ann").rows


def test_the_file_finds_and_orders_images_that_were_written_in_many_chunks(tmp_path, monkeypatch):
    monkeypatch.setattr(object_file, "BUFFER_BYTES", 5 * object_file.IMAGE_BYTES)
    partitions = (0, 1, 255, 256, 32_767, 32_768, PARTITIONS - 1)
    ids = [object_id(partition, local) for partition in partitions for local in (0, 5, LOCALS - 1)]
    rng = Random(1)
    images = [Image(oid, rng.choice(["pet", "box", "cs.room"]), 1, rng.randbytes(3)) for oid in ids]
    with closing(ObjectFile(tmp_path / "objects")) as file:
        file.fill(rng.sample(images, len(images)))
        assert file.get(object_id(1, 6)) is None
        for index, image in enumerate(images):
            assert file.get(image.oid) == image
            neighbours = [each for each in images if partition_of(each.oid) == partition_of(image.oid)]
            assert list(file.beside(image.oid)) == neighbours
            later = images[index + 1 :]
            assert list(file.of_kind("pet", image.oid + 1)) == [each for each in later if each.kind == "pet"]
            assert list(file.of_kind("", image.oid + 1)) == [each for each in later if each.kind != "cs.room"]
