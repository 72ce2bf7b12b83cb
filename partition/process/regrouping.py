"""Changes the number of partition groups of stored game data.

Objects keep their IDs, so only group-wide state changes: the plugin set and its secrets, the round, and calls
between groups. A call in flight becomes one that its target's new group has sent to itself. It therefore runs
exactly once and before all later calls, and the numbering of calls restarts.

Only data that has gone back in time is regrouped, so each group is also told to revoke its sessions, and
gets a higher floor for new IDs.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Final

from connserver.cluster.messages import Image
from connserver.errors import ClusterError
from connserver.protocol.ids import MAX_GROUPS, Groups, even_groups, local_of, object_id
from connserver.protocol.records import replace
from connserver.storage.outbox_state import CURSOR, OUTBOX, OUTBOX_MESSAGE
from partition.features.administration.plugin_secrets import SECRETS_LOCAL, StoredSecrets
from partition.features.rooms.downtime import StoredTime
from partition.features.sessions.eras import StoredEra, reserved_ids
from partition.features.sessions.missed_outputs import MISSED
from partition.kernel.outbox import Outbox
from partition.kernel.suspects import SUSPECT, inherited
from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.messages.decoding import read_operation
from partition.messages.receivers import receiver_of
from partition.objects.groups import GROUPS, GROUPS_LOCAL, NEXT
from partition.objects.rounds import ROUND, ROUND_LOCAL
from partition.objects.schema.kinds import PLUGIN_SET_KIND
from partition.objects.store import Store
from partition.objects.stored_form import readable
from partition.objects.tables.id_ranges import COUNTER, raised_floor
from partition.versions.plugin_set import (
    CODE,
    PluginSet,
    plugin_set_oid,
    read_code,
    read_plugin_set,
    write_plugin_set,
)

CALLS: Final = (OUTBOX_MESSAGE, OUTBOX, CURSOR, ROUND, MISSED, StoredTime.KIND, GROUPS, NEXT)
PLUGINS: Final = (PLUGIN_SET_KIND, CODE)
KINDS: Final = (*CALLS, *PLUGINS, StoredSecrets.KIND, StoredEra.KIND, SUSPECT, COUNTER)
"""The objects that `regrouped` needs."""


def regrouped(
    stored: Iterable[Image],
    begun: Groups,
    after: Groups,
    round_: int,
    *,
    now: float,
    reserved: int = 0,
    is_split: bool = False,
    plugin_folders: Mapping[str, str] = {},
) -> list[Image]:
    """Return the changes that give the game data the groups `after`. Deleted objects have no data.

    * `stored`: all its objects of KINDS.
    * `begun`: the initial groups of its cluster.
    * `round_`: the round in which the new groups start.
    * `now`: the Unix time.
    * `reserved`: the `reserved_ids` of later data, if any is known.
    * `is_split`: whether their cluster started with fewer groups.
    * `plugin_folders`: where their cluster has its plugins, by name.

    Raises ClusterError if the groups cannot change. Unchanged groups keep their plugins, and quarantined
    callbacks stay quarantined. Claims on plugins are withdrawn, because each update's restore point has one.
    """
    store = Store()
    store.load(stored)
    before = max((begun, *_split_groups(store)), key=len)
    is_same = before == after
    id_floor = raised_floor(max(reserved, reserved_ids(list(store))), now)
    code = {} if is_same else read_code(store)
    rebuilt_kinds = {*CALLS, StoredSecrets.KIND, StoredEra.KIND, SUSPECT}
    if not is_same:
        rebuilt_kinds.update(PLUGINS)
    # These are all deleted, unless a new group writes the same ID below.
    changed = {
        image.oid: Image(image.oid, image.kind, image.schema, None)
        for image in store
        if image.kind in rebuilt_kinds
    }
    calls: dict[int, list[bytes]] = {}
    for target, body in calls_in_flight(store, before):
        calls.setdefault(after.of(target), []).append(body)
    for group, first in enumerate(after.firsts):
        counter = store.image(object_id(first, 0))
        new = Store()
        new.load([counter] if counter is not None else [])
        new.ids.set_floor(id_floor)
        objects = SystemObjects(new, TurnBuilder())
        objects.place(StoredEra(group, is_restored=True, id_floor=id_floor).image(first))
        if len(after) > 1:
            objects.write(object_id(first, ROUND_LOCAL), ROUND, {"round": round_})
        if is_split:
            objects.write(object_id(first, GROUPS_LOCAL), GROUPS, {"firsts": [*after.firsts]})
        previous = _overlapping(before, *after.partitions(group))
        _inherit(objects, first, store, before, previous)
        if not is_same:
            plugin_set = _common_plugins(store, before, code, previous)
            if plugin_set is not None:
                write_plugin_set(objects, first, plugin_set.without_claims().relocated(plugin_folders), code)
        elif (kept := read_plugin_set(store, first)) is not None:
            restored = kept.without_claims().relocated(plugin_folders)
            if restored != kept:
                objects.write(plugin_set_oid(first), PLUGIN_SET_KIND, restored.fields())
        outbox = Outbox(objects, first, unserved_s=lambda group: None)
        for body in calls.get(group, ()):
            outbox.send(group, body)
        changed.update((image.oid, image) for image in new if image != counter)
    return list(changed.values())


def _inherit(objects: SystemObjects, first: int, store: Store, before: Groups, previous: set[int]) -> None:
    """Copy the suspects, secrets and times of the `previous` groups into a new group's `first` partition."""
    suspects = (image for image in store.images(SUSPECT) if before.of(image.oid) in previous)
    for suspect in inherited(suspects, first):
        objects.place(suspect)
    secrets = store.image(object_id(before.firsts[min(previous)], SECRETS_LOCAL))
    if secrets is not None:
        objects.place(replace(secrets, oid=object_id(first, SECRETS_LOCAL)))
    # Room deadlines and world time continue from the latest times, which overwrite the earlier ones.
    for image, _ in sorted(readable(store.images(StoredTime.KIND)), key=lambda each: each[1]["at"]):
        if before.of(image.oid) in previous:
            objects.place(replace(image, oid=object_id(first, local_of(image.oid))))


def _split_groups(store: Store) -> Iterator[Groups]:
    """Yield the group layouts that the groups have recorded after splits."""
    for _, record in readable(store.images(GROUPS)):
        yield Groups(tuple(record["firsts"]))


def _overlapping(groups: Groups, first: int, last: int) -> set[int]:
    """The groups that have some of these partitions."""
    return {
        groups.of(object_id(first, 0)),
        *(group for group in groups if first <= groups.firsts[group] <= last),
    }


def _common_plugins(
    store: Store, groups: Groups, code: Mapping[str, bytes], previous: set[int]
) -> PluginSet | None:
    """Return the plugin set that all `previous` groups run, or None if they have not stored one."""
    chosen, *others = (read_plugin_set(store, groups.firsts[group]) for group in sorted(previous))
    if any(_plugins(plugin_set) != _plugins(chosen) for plugin_set in others):
        raise ClusterError(f"the groups in the game data run different plugins; {_remedy(store, groups)}")
    if chosen is not None and chosen.digests - code.keys():
        raise ClusterError(
            "the code of a plugin in the game data is damaged, so its groups cannot change; set "
            f"`partition_groups = {len(groups)}` in `[cluster]`"
        )
    return chosen


def _plugins(plugin_set: PluginSet | None) -> object:
    """What decides how a group runs. Folders differ between machines, and rollback targets do not run."""
    return plugin_set and [
        (plugin.name, plugin.chosen.digest, plugin.newer and plugin.newer.digest, plugin.timeout_ms)
        for plugin in plugin_set.plugins
    ]


def _remedy(store: Store, groups: Groups) -> str:
    """Name the smallest number of groups that keeps the partitions with different plugins apart."""
    plugins = {first: _plugins(read_plugin_set(store, first)) for first in sorted(groups.firsts)}
    borders = {upper for lower, upper in pairwise(plugins) if plugins[lower] != plugins[upper]}
    for count in range(2, MAX_GROUPS + 1):
        if borders.issubset(even_groups(count).firsts):
            return f"set `partition_groups = {count}` in `[cluster]`, which keeps them apart"
    return "use a backup from a time when all groups ran the same ones"


def calls_in_flight(store: Store, groups: Groups) -> Iterator[tuple[int, bytes]]:
    """Return the calls between groups that have not been applied yet, in order, as (target, body)."""
    received: dict[tuple[int, int], int] = {
        (record["source"], groups.of(image.oid)): record["number"]
        for image, record in readable(store.images(CURSOR))
    }
    outbox_messages: list[tuple[int, int, int, bytes]] = [
        (groups.of(image.oid), record["target"], record["number"], record["body"])
        for image, record in readable(store.images(OUTBOX_MESSAGE))
    ]
    for source, group, number, body in sorted(outbox_messages):
        if number > received.get((source, group), 0):
            target = receiver_of(read_operation(body))
            if target is not None:
                yield target, body
