"""A property over random pairs of types: without a difference, every value reads back the same."""

from __future__ import annotations

import dataclasses
from collections import Counter
from datetime import date
from enum import Enum, Flag
from random import Random
from typing import Annotated, Any, Literal, NamedTuple, Union
from uuid import UUID

import msgpack
import pytest
from msgspec import Meta

from connserver import Object, Plugin
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.plain_values import to_plain
from partition.loading.assembly import assemble
from partition.versions.compatibility.comparison import compare
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.compatibility.scan import Item, Scan

SCALARS = {
    int: [0, 1, 2, 70],
    float: [0.5, 2.0],
    str: ["", "a", "1"],
    bool: [True, False],
    bytes: [b"a"],
    date: [date(2030, 1, 2)],
    UUID: [UUID(int=5)],
    Annotated[int, Meta(le=9)]: [1, 9],
    Annotated[int, Meta(le=99)]: [1, 99],
    Literal["a", "b"]: ["a", "b"],
    Literal[1, 2]: [1, 2],
    Any: [1, "a", [1, 1], {"a": 1}, None],
}
FORMS = [
    "scalar",
    "scalar",
    "Enum",
    "Flag",
    "names",
    "list",
    "set",
    "tuple",
    "named",
    "map",
    "keyed",
    "record",
    "record",
    "optional",
    "union",
]


def random_tree(rng, depth=2):
    """A type as (form, details), in which the details of containers are lists of (name, tree)."""
    form, names = rng.choice(FORMS if depth else FORMS[:5]), rng.sample("abc", rng.randint(1, 3))
    if form == "scalar":
        return form, rng.choice(list(SCALARS))
    return form, [(name, random_tree(rng, depth - 1) if depth else ("scalar", int)) for name in names]


def edited(rng, tree):
    form, parts = tree
    edit = rng.choice(
        ["replace", "wrap"]
        + ([] if form == "scalar" else ["form", "shuffle", "add", "drop", "in", "in", "in"])
    )
    match edit:
        case "replace":
            return random_tree(rng, rng.randint(0, 1))
        case "wrap":
            return rng.choice(["optional", "union"]), rng.sample([("a", tree), ("b", random_tree(rng, 1))], 2)
        case "form":
            return rng.choice(FORMS[2:]), parts
        case "shuffle":
            return form, rng.sample(parts, len(parts))
        case "add":
            at = rng.randint(0, len(parts))
            return form, [*parts[:at], ("d", random_tree(rng, 0)), *parts[at:]]
        case "drop":
            return form, parts[1:] or parts
    at = rng.randrange(len(parts))
    return form, [*parts[:at], (parts[at][0], edited(rng, parts[at][1])), *parts[at + 1 :]]


def build(tree, rng):
    """Return the annotation, and a function that makes a value."""
    form, parts = tree
    if form == "scalar":
        return parts, lambda: rng.choice(SCALARS[parts])
    names = [name for name, _ in parts]
    if form in ("Enum", "Flag", "names"):
        cls = (Flag if form == "Flag" else Enum)(
            form, {name: name for name in names} if form == "names" else names
        )
        return cls, lambda: rng.choice(list(cls))
    types, makers = zip(*(build(inner, rng) for _, inner in parts), strict=True)

    def some():
        return [makers[0]() for _ in range(rng.randint(0, 3))]

    if form == "named":
        cls = NamedTuple("Point", list(zip(names, types, strict=True)))
    elif form == "record":
        fields = [
            (name, each | None, None) if name == "d" else (name, each)
            for name, each in zip(names, types, strict=True)
        ]
        cls = dataclasses.make_dataclass("Card", fields, frozen=True, kw_only=True)
    else:
        return {
            "list": (list[types[0]], some),
            "set": (frozenset[types[0]], lambda: frozenset(some())),
            "tuple": (tuple[types], lambda: tuple(make() for make in makers)),
            "map": (dict[str, types[0]], lambda: dict(zip("abc", some(), strict=False))),
            "keyed": (dict[types[0], int], lambda: dict.fromkeys(some(), 1)),
            "optional": (types[0] | None, lambda: rng.choice([None, makers[0]()])),
            "union": (Union[types], lambda: rng.choice(makers)()),  # noqa: UP007
        }[form]
    return cls, lambda: cls(**{name: make() for name, make in zip(names, makers, strict=True)})


def table_of(annotation):
    plugin = Plugin("game", "1")
    plugin.kind("box")(type("Box", (Object,), {"__annotations__": {"v": annotation}}))

    def take(ctx, me, v): ...

    take.__annotations__ = {"v": annotation}
    plugin.internal(take)
    return assemble([plugin])


def is_same(old, new):
    """Whether all that both values have a name for agrees by name, and the rest in its plain form."""
    if isinstance(old, Enum) and isinstance(new, Enum):
        return old.name == new.name
    if dataclasses.is_dataclass(old) and dataclasses.is_dataclass(new):  # a removed field stays stored
        return all(is_same(value, getattr(new, name, value)) for name, value in vars(old).items())
    if dataclasses.is_dataclass(new):
        return all(
            hasattr(new, name) and is_same(value, getattr(new, name)) for name, value in to_plain(old).items()
        )
    if any(
        not is_same(getattr(old, name), getattr(new, name, getattr(old, name)))
        for name in getattr(old, "_fields", ())
    ):
        return False
    if isinstance(old, dict) and isinstance(new, dict):
        keys = all(
            a.name == b.name
            for a, b in zip(old, new, strict=True)
            if isinstance(a, Enum) and isinstance(b, Enum)
        )
        return keys and [*to_plain(old)] == [*to_plain(new)] and is_same([*old.values()], [*new.values()])
    if isinstance(old, list | tuple) and isinstance(new, list | tuple):
        return len(old) == len(new) and all(map(is_same, old, new))
    if isinstance(old, list | tuple | frozenset) and isinstance(new, list | tuple | frozenset):
        return len(old) == len(new) and all(any(is_same(a, b) for b in new) for a in old)
    return to_plain(old) == to_plain(new)


def check_pair(rng, seen):
    tree = random_tree(rng)
    other = edited(rng, tree)
    (annotation, make), (new_annotation, _) = build(tree, rng), build(other, rng)
    try:
        old, new = table_of(annotation), table_of(new_annotation)
    except PluginLoadError:  # such as a set of lists
        return
    declarations = declarations_of(old)
    assert not compare(declarations, declarations_of(old)).kinds["box"], tree
    comparison = compare(declarations, declarations_of(new))
    writer, reader = (table.kinds.by_name["box"] for table in (old, new))
    for value in (make() for _ in range(4)):
        try:
            plain = writer.fields["v"].encoded("box", value)
        except ValueError:  # an ambiguous union
            continue
        image = Image(1, "box", 1, msgpack.packb({"v": plain}))
        scan = Scan(declarations, new, {"box": {1: 1}})
        scan.test([Item(image)] if comparison.kinds["box"] else [])
        is_harmed = any(each.severity == "harm" for each in scan.findings())
        seen["harmed" if is_harmed else "tested" if comparison.kinds["box"] else "safe"] += 1
        if not is_harmed:
            read = [kind.fields["v"].decoded(kind.load(image).__dict__["v"]) for kind in (writer, reader)]
            assert is_same(*read), f"{read} from {annotation} to {new_annotation}"
        if not comparison.handlers["game.take"]:
            signatures = [table.internals["game.take"].signature for table in (old, new)]
            read = [each.decoded(*each.bind_internal({"v": plain}, None))[0][0] for each in signatures]
            assert is_same(*read), f"{read} from {annotation} to {new_annotation}"


@pytest.mark.slow(after=2)
@pytest.mark.parametrize("seed", range(70))
def test_what_is_approved_reads_back_the_same(seed):
    rng, seen = Random(seed), Counter()
    for _ in range(150):
        check_pair(rng, seen)
    assert min(seen[outcome] for outcome in ("safe", "tested", "harmed")) >= 10
