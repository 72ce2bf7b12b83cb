"""Determines how a plugin change affects stored objects: which become unreadable, and which fields invisible.

Workers, `TestWorld.use` and (through the workers) all commands use `examine`, so a change is accepted or
refused consistently. They differ only in how many objects they inspect.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import inf

from msgspec import Struct, field

from connserver.cluster.messages import Image
from connserver.plugin.impacts import Impact
from connserver.plugin.invisible_fields import InvisibleField
from connserver.plugin.migrations import DeclaredMigration
from connserver.plugin.reset_fields import ResetField, distinct
from connserver.world import Entity
from connserver.world.floors import SPAWN_ELEVATION
from partition.callbacks.fixed_options import FixedOptions, refuse_changed_options, remember_options
from partition.callbacks.kept_speeds import kept_speeds
from partition.callbacks.key_scopes import key_scopes_in_use, refuse_moved_routes
from partition.callbacks.live_data import LiveSample, live_samples, resets_of_image, resets_of_sample
from partition.callbacks.plugin_table import PluginTable
from partition.objects.fields import ANY_MEMBER
from partition.objects.image_tables import ImageSnapshot
from partition.objects.kinds import USER, Kind
from partition.objects.store import Store
from partition.objects.stored_form import readable

Paths = Mapping[str, str]
"""What a kind declares: the path of each stored field and member → the name of its type."""


class Declared(Struct, frozen=True):
    """A kind as the plugins that run declare it."""

    kind: str
    plugin: str
    schema: int
    paths: Paths


class StoredData(Struct, frozen=True):
    """The stored objects of plugins.

    * `images`: all of them, or a sample.
    * `counts`: their number by kind and schema.
    * `declared`: the kinds of the plugins that last wrote them.
    * `fixed`: the options with which they were written.
    * `now`: the time of the change, in Unix seconds.
    * `key_scopes`: the scopes under which responses to idempotency keys may be stored.
    * `live`: objects with their transient fields.
    * `speeds`: see `kept_speeds`.
    * `snapshot`: all objects, including those of the server. It stays in the worker.
    """

    images: Sequence[Image]
    counts: Mapping[str, Mapping[int, int]]
    declared: Sequence[Declared]
    fixed: FixedOptions
    now: float
    key_scopes: Sequence[str]
    live: Sequence[LiveSample] = ()
    speeds: Mapping[str, float] = {}
    snapshot: ImageSnapshot = field(default_factory=ImageSnapshot)


def stored_data(
    store: Store,
    plugins: PluginTable,
    most: int | None = None,
    max_bytes: int = 0,
    *,
    remembered: FixedOptions,
    now: float,
) -> StoredData:
    """Collect the stored data of a group, and the declarations of the running plugins.

    `most` limits the samples per kind and schema, and `max_bytes` their total size; if `most` is None, all
    objects are returned. `remembered` are the fixed options of the plugins that ran earlier.
    """
    images, size = [], 0
    for image in store.samples(most):
        if most is None or size < max_bytes:
            size += len(image.data or b"")
            images.append(image)
    declared = [
        Declared(kind.name, kind.plugin, kind.schema, declared_paths(kind))
        for kind in plugins.kinds.by_name.values()
        if kind.plugin
    ]
    fixed = remember_options(remembered, plugins)
    transients = list(store.sample_transients(most))
    return StoredData(
        images,
        store.counts(),
        declared,
        fixed,
        now,
        key_scopes_in_use(store, fixed),
        live_samples(store, transients, inf if most is None else max_bytes),
        kept_speeds(transients, plugins),
        store.snapshot(),
    )


def examine(new: PluginTable, stored: StoredData) -> list[InvisibleField]:
    """Return the stored fields that these plugins do not show.

    Raises PluginLoadError if they cannot read an object, change an option on which objects depend, or move a
    route without its idempotency keys.
    """
    refuse_changed_options(new, stored.fixed, stored.counts, stored.now)
    refuse_moved_routes(new, stored.key_scopes, stored.fixed)
    new.refuse_schemas({kind: set(schemas) for kind, schemas in stored.counts.items()})
    invisible: dict[str, Counter[str]] = defaultdict(Counter)
    looked: Counter[str] = Counter()
    for image in stored.images:
        kind = new.kinds.of_image(image)
        if kind is None:
            continue
        looked[kind.name] += 1
        invisible_fields = kind.load(image)._invisible
        if invisible_fields is not None:
            invisible[kind.name].update(set(invisible_fields.paths()))
    previous = {declared_kind.kind: declared_kind for declared_kind in stored.declared}
    rows: list[InvisibleField] = []
    for name in sorted(previous.keys() | invisible.keys()):
        objects = sum(stored.counts.get(name, {}).values())
        if name == new.user_kind:
            objects += sum(stored.counts.get(USER, {}).values())
        old, kind = previous.get(name), new.kinds.by_name.get(name)
        if kind is not None and objects:
            rows += _fields(kind, old, invisible[name], all_seen=looked[name] >= objects)
        elif kind is None and old is not None and objects and old.plugin in new.plugins:
            first = new.renamed_kinds.stored(name)
            rows.append(InvisibleField(name, "", objects, old.schema, "" if first == name else first))
    return rows


def find_resets(new: PluginTable, stored: StoredData) -> list[ResetField]:
    """Return the transient and fast fields that these plugins would reset.

    Raises PluginLoadError if a migration fails on their values.
    """
    paths = {declared.kind: declared.paths for declared in stored.declared}
    resets: list[ResetField] = []
    for image in stored.images:
        if (kind := new.kinds.of_image(image)) is not None:
            resets += resets_of_image(kind, image, paths.get(kind.name, ()))
    for sample in stored.live:
        if (kind := new.kinds.of_image(sample.image)) is not None:
            resets += resets_of_sample(kind, sample)
    return distinct(resets)


def find_dropped(new: PluginTable, stored: StoredData) -> Iterable[Impact]:
    """Yield the fields that new migrations remove. Writing the migration is the consent to that.

    The exception is a function that omits a field which is still declared, because that is easy to overlook.
    """
    for old in stored.declared:
        kind, objects = new.kinds.by_name.get(old.kind), sum(stored.counts.get(old.kind, {}).values())
        if kind is None or kind.schema == old.schema or not objects:
            continue
        dropped: set[str] = set()
        for image, fields in readable(image for image in stored.images if image.kind == old.kind):
            dropped |= (fields.keys() & old.paths.keys()) - kind.read(image).keys() - set(kind.transients)
        steps = [kind.up.get(to) for to in range(old.schema + 1, kind.schema + 1)]
        reset = dropped.intersection(kind.stored) if steps else set()
        steps = steps or [kind.down.get(to) for to in reversed(range(kind.schema, old.schema))]
        yield from _misdirected(kind, old, steps[-1], objects)
        for step in steps:
            if isinstance(step, DeclaredMigration):
                dropped = dropped - step.moved.keys() | set(step.dropped)
                reset -= {*step.moved, *step.dropped}
        for path in sorted(dropped):
            text = f"Migrating the kind {kind.name} to schema {kind.schema} removes {path} from up to {{}}."
            if path in reset:
                text += " It is still declared, and starts over at its default; return it to keep it."
            yield Impact(text, "object", objects, deletes=path in reset)


def _misdirected(kind: Kind, old: Declared, last_step: object, objects: int) -> Iterable[Impact]:
    """Yield the renames to a name that is not declared, which take a value away from its players."""
    for path, name in last_step.moved.items() if isinstance(last_step, DeclaredMigration) else ():
        names = {each.rpartition(".")[2] for each in declared_paths(kind)} if "." in path else kind.fields
        if path in old.paths and name not in names:
            text = (
                f"Migrating the kind {kind.name} to schema {kind.schema} renames {path} to {name}, which is "
                "not declared, so the game loses it in up to {}. Check the spelling."
            )
            yield Impact(text, "object", objects, deletes=True)


def _fields(
    kind: Kind, old: Declared | None, invisible_counts: Counter[str], *, all_seen: bool
) -> Iterable[InvisibleField]:
    """Find a kind's fields that become invisible. `invisible_counts` counts them in the inspected objects."""
    new = declared_paths(kind)
    if old is None:
        gone, successors = set(invisible_counts), {}
    else:
        gone = {path for path in invisible_counts if _has(old.paths, path)}
        if not all_seen and kind.schema == old.schema:
            gone |= {path for path in old.paths if not _has(new, path) and _has(new, _parent(path))}
        successors = {path: of for path, of in new.items() if not _has(old.paths, path)}
    for path in sorted(gone):
        if path.partition(".")[0] in kind.transients:
            continue  # it keeps its value, or `find_resets` reports it
        if path == SPAWN_ELEVATION and issubclass(kind.cls, Entity):
            continue  # the server's own field, in a world that has lost its floors
        same = [
            successor.rpartition(".")[2]
            for successor, of in successors.items()
            if old and of == old.paths.get(path) and _parent(successor) == _parent(path)
        ]
        objects = invisible_counts[path] if all_seen else None
        yield InvisibleField(kind.name, path, objects, kind.schema, same[0] if len(same) == 1 else "")


def declared_paths(kind: Kind) -> Paths:
    """The paths of the stored fields of a kind, and of the members of TypedDicts in them."""
    paths: dict[str, str] = {}
    for name in kind.stored:
        type_ = kind.fields[name].type
        paths[name] = type_.name
        paths.update((f"{name}.{path}", of) for path, of in type_.members)
    return paths


def _has(paths: Paths, path: str) -> bool:
    """Whether values at this path are visible to a plugin that declares these `paths`."""
    if not path or path in paths or path.endswith(ANY_MEMBER):
        return True
    steps = path.split(".")
    return any(".".join([*steps[:count], ANY_MEMBER]) in paths for count in range(1, len(steps)))


def _parent(path: str) -> str:
    """The path of the field or member whose value contains this member; "" for a field."""
    parent = path.rpartition(".")[0]
    while parent.endswith(".*"):
        parent = parent.removesuffix(".*")
    return parent
