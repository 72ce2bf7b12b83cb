"""A world gets another number of groups while calls between them are on their way."""

from __future__ import annotations

from collections import Counter

import msgpack
import pytest

from connserver.cluster.messages import Image
from connserver.cluster.plugin_changes import WITHDRAWN, ChangeRecord
from connserver.errors import ClusterError
from connserver.protocol.ids import Groups, even_groups, object_id
from partition.features.rooms.downtime import TIME_LOCAL
from partition.features.worlds.time_floor import WORLD_TIME_LOCAL
from partition.kernel.call_routing import CallRouter
from partition.kernel.stops import STOPS_LOCAL
from partition.kernel.suspects import SUSPECT, Suspects, count_crashes
from partition.messages.operations import Operation
from partition.messages.receivers import receiver_of
from partition.objects.store import Store
from partition.process.regrouping import regrouped
from partition.versions.plugin_set import PluginSet, Version, read_code, read_plugin_set, write_plugin_set
from tests.support.bank import Bank
from tests.support.memberships import Evening
from tests.unit.partition.worlds import Kept


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("groups", [1, 3, 4, 7])
def test_calls_in_flight_run_once(groups: int) -> None:
    moved = 0
    for seed in range(12):
        bank = Bank(seed)
        bank.give_all()
        for _ in range(15 + seed):
            bank.mesh.deliver()
        moved += sum(len(group.outbox.unconfirmed()) for group in bank.mesh.members)
        bank.mesh.regroup(groups)
        before = sum(len(purse["receipts"]) for purse in bank.purses())
        bank.mesh.drain()
        assert sorted(coin for purse in bank.purses() for coin in purse["coins"]) == list(range(9))
        given = Counter(coin for purse in bank.purses() for coin in purse["receipts"])
        assert set(given.values()) <= {1} and given.total() >= before
        for player in bank.players:
            bank.mesh.resume(player)
        bank.mesh.drain()
        assert sorted(coin for purse in bank.purses() for coin in purse["coins"]) == list(range(9))
        given = Counter(coin for purse in bank.purses() for coin in purse["receipts"])
        assert given == Counter(range(9)), "what was not answered was asked again, and ran once"
        bank.give_all()
        bank.mesh.drain()
        assert sorted(coin for purse in bank.purses() for coin in purse["coins"]) == list(range(9))
    assert moved > 50


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(6))
def test_rooms_and_their_members_agree_afterwards(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    shipped, seen = CallRouter.send, set()

    def send(router: CallRouter, oid: int, operation: Operation) -> None:
        assert receiver_of(operation) in (oid, None), operation
        seen.add(type(operation))
        shipped(router, oid, operation)

    monkeypatch.setattr(CallRouter, "send", send)
    evening = Evening(seed)
    for groups in (1, 4, 2):
        for _ in range(25):
            evening.act()
        evening.mesh.regroup(groups)
        evening.mesh.drain()  # a restore revokes the sessions, so no resume can overtake a restored call
        evening.end()
        evening.check()
    assert len(seen) >= 8


def plugins_of(*versions: str, claim: ChangeRecord | None = None) -> list[Image]:
    """The stored plugins of groups, each with one version of `game`, read from a folder of its own."""
    images: list[Image] = []
    for group, version in enumerate(versions):
        kept, first = Kept(), even_groups(len(versions)).partitions(group)[0]
        plugin_set = PluginSet().attached("game", Version(version, f"digest {version}", f"/srv/{group}"), 100)
        if claim is not None:
            plugin_set = plugin_set.with_claim(claim)
        write_plugin_set(kept.objects, first, plugin_set, {f"digest {version}": version.encode()})
        images += kept.store.images()
    return images


def test_all_new_groups_get_the_plugins_with_their_code() -> None:
    changed = regrouped(plugins_of("1", "1"), even_groups(2), even_groups(3), 5, now=0)
    for group in range(3):
        first = even_groups(3).partitions(group)[0]
        store = Store()
        store.load(image for image in changed if image.data and even_groups(3).of(image.oid) == group)
        plugin_set = read_plugin_set(store, first)
        assert plugin_set is not None and plugin_set.plugins[0].chosen.version == "1"
        assert read_code(store) == {"digest 1": b"1"}


@pytest.mark.parametrize("groups", [2, 3])
def test_quarantined_callbacks_stay_quarantined_where_they_can_run(groups: int) -> None:
    stored = Store()
    for first, sources in (0, [[0, 0, 5], [0, 0, 6], [0, 2, 1]]), (32_768, [[0, 0, 5], [0, 0, 7]]):
        before = Store()
        for op in (1, 2):
            count_crashes(before, first, sources, op)
        stored.load(list(before.images()))
    after = even_groups(groups)
    for image in regrouped(list(stored.images()), even_groups(2), after, 5, now=0):
        stored.put(image)
    found = []
    for group in after:
        part = Store()
        part.load(image for image in stored.images(SUSPECT) if after.of(image.oid) == group)
        known = Suspects(part)
        found.append([key for key in (5, 6, 7) if (one := known.get(0, 0, key)) and one.quarantined])
        assert known.get(0, 2, 1) is None, "the numbers of calls begin again"
    assert found == ([[5, 6], [5, 7]] if groups == 2 else [[5, 6], [5, 6, 7], [5, 7]])


@pytest.mark.parametrize("groups", [1, 2])
def test_the_update_before_which_a_game_is_restored_does_not_stay_open(groups: int) -> None:
    claim = ChangeRecord(
        plugin="game", number=1, action="reload", was="1", was_digest="a", now="2", digest="b", started=0
    )
    changed = regrouped(plugins_of("1", claim=claim), even_groups(1), even_groups(groups), 5, now=0)
    store = Store()
    store.load(image for image in changed if image.data)
    assert [each.state for each in read_plugin_set(store, 0).changes] == [WITHDRAWN]


@pytest.mark.parametrize("groups", [1, 2])
def test_restored_plugins_are_read_from_the_new_games_folders(groups: int) -> None:
    folders = {"game": "/here/plugin"}
    changed = regrouped(
        plugins_of("1"), even_groups(1), even_groups(groups), 5, now=0, plugin_folders=folders
    )
    store = Store()
    store.load(image for image in changed if image.data)
    assert read_plugin_set(store, 0).plugins[0].chosen == Version("1", "digest 1", "/here/plugin")


def test_groups_with_different_plugins_keep_their_number() -> None:
    images = plugins_of("1", "2")
    with pytest.raises(ClusterError, match="set `partition_groups = 2`"):
        regrouped(images, even_groups(2), even_groups(3), 5, now=0)
    assert {image.kind for image in regrouped(images, even_groups(2), even_groups(2), 5, now=0)} == {
        "cs.round",
        "cs.era",
    }


def test_a_split_world_with_different_plugins_gets_a_number_of_groups_that_works() -> None:
    split, images = Groups((0, 32_768, 16_384)), plugins_of("1", "2", "2", "2")
    with pytest.raises(ClusterError, match="set `partition_groups = 4`"):
        regrouped(images, split, even_groups(3), 5, now=0)
    assert regrouped(images, split, even_groups(4), 5, now=0)


@pytest.mark.parametrize("local", [TIME_LOCAL, WORLD_TIME_LOCAL, STOPS_LOCAL])
@pytest.mark.parametrize("times", [[9.0], [9.0, 5.0], [9.0, 9.0, 5.0, 5.0]])
def test_groups_keep_the_latest_time_of_their_predecessors(local: int, times: list[float]) -> None:
    def records(times: list[float]) -> list[Image]:
        rows = zip(even_groups(len(times)).firsts, times, strict=True)
        return [Image(object_id(first, local), "cs.time", 1, msgpack.packb({"at": at})) for first, at in rows]

    changes = regrouped(records([9.0, 5.0]), even_groups(2), even_groups(len(times)), 2, now=0)
    kept = [image for image in changes if image.kind == "cs.time" and image.data]
    assert sorted(kept, key=lambda image: image.oid) == records(times)
