"""`StoredData`: what the check of a plugin change must know of a group, apart from its values."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct

from connserver.cluster.messages import Image
from connserver.limits import SAMPLED_ENTITIES, SAMPLED_ENTITY_BYTES
from partition.declared.plugin_table import PluginTable
from partition.objects.store import Store
from partition.versions.compatibility.fixed_options import (
    FixedOptions,
    refuse_changed_options,
    remember_options,
)
from partition.versions.compatibility.kept_speeds import kept_speeds
from partition.versions.compatibility.key_scopes import key_scopes_in_use, refuse_moved_routes
from partition.versions.compatibility.pending_work import NOUNS


class StoredData(Struct, frozen=True):
    """The stored objects of plugins.

    * `counts`: their number by kind and schema.
    * `fixed`: the options with which they were written.
    * `now`: the time of the change, in Unix seconds.
    * `key_scopes`: the scopes under which responses to idempotency keys may be stored.
    * `entities`: a sample, for the spawn points of generated maps.
    * `speeds`: see `kept_speeds`.
    * `pending`: the number of system objects of each kind that can hold pending work.
    """

    counts: Mapping[str, Mapping[int, int]]
    fixed: FixedOptions
    now: float
    key_scopes: Sequence[str] = ()
    entities: Sequence[Image] = ()
    speeds: Mapping[str, float] = {}
    pending: Mapping[str, int] = {}

    def refuse_changed_options(self, new: PluginTable) -> None:
        """Raise PluginLoadError if `new` changes an option that objects depend on, or repeats payments."""
        refuse_changed_options(new, self.fixed, self.counts, self.now)
        refuse_moved_routes(new, self.key_scopes, self.fixed)


def stored_data(store: Store, plugins: PluginTable, *, remembered: FixedOptions, now: float) -> StoredData:
    """Describe a group that runs these plugins. `remembered` are the fixed options of earlier ones."""
    entities, size = [], 0
    for entity in plugins.entities.values():
        for image in store.samples(entity.kind.name, SAMPLED_ENTITIES):
            if size < SAMPLED_ENTITY_BYTES:
                size += len(image.data or b"")
                entities.append(image)
    fixed = remember_options(remembered, plugins)
    speeds = kept_speeds(filter(None, map(store.changed_transients, entities)), plugins)
    return StoredData(
        counts=store.counts(),
        fixed=fixed,
        now=now,
        key_scopes=key_scopes_in_use(store, fixed),
        entities=entities,
        speeds=speeds,
        pending={kind: store.count(kind) for kind in NOUNS},
    )
