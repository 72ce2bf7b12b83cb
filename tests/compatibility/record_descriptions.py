"""Describes the encoding of every record that processes send or store, so that releases can be compared.

What counts is what is encoded: the tag, the order of the fields of a list, the keys of a map, and the types.
Names of classes and of list fields are only labels. They make `records.txt` readable and reveal two records
or fields that have swapped places, but a record may move to any module and take any new name.

`records.txt` describes the last release. Regenerate it for each release, never to make a test pass:

    .venv/bin/python -m tests.compatibility.record_descriptions
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from msgspec import Struct, inspect

from connserver.protocol.records import Record
from tests.support.source_tree import PACKAGES, import_server

FILE = Path(__file__).with_name("records.txt")
REFERENCE = re.compile(r"<(.+?)>")
"""The label of a nested record, inside the type of a field."""


@dataclass(frozen=True)
class Field:
    name: str
    type: str
    has_default: bool

    def __str__(self) -> str:
        return f"{self.name} {self.type}{' =' if self.has_default else ''}"


@dataclass(frozen=True)
class Layout:
    """How a record is encoded. `form` is `list` or `map`, followed by the record's tag if it has one."""

    form: str
    fields: tuple[Field, ...]


Layouts = dict[str, Layout]
"""Layouts by label: the class name, numbered if several records have it (`Entry`, `Entry#2`)."""


def record_classes() -> list[type[Record]]:
    """Return the server's records, wherever they are declared, except private ones and bare bases."""
    import_server()
    classes = {
        cls
        for cls in _subclasses(Record)
        if cls.__module__.split(".")[0] in PACKAGES and not cls.__name__.startswith("_")
        if cls.__struct_fields__ or not cls.__subclasses__()
    }
    return sorted(classes, key=lambda cls: (cls.__name__, cls.__module__))


def _subclasses(base: type[Record]) -> Iterator[type[Record]]:
    for cls in base.__subclasses__():
        yield cls
        yield from _subclasses(cls)


def _external_tags() -> dict[type, int]:
    """Return the tags that are encoded outside their records, as in the headers of the write-ahead log.

    The source declares them in a module-level table from number to class.
    """
    return {
        cls: tag
        for module in import_server()
        for table in vars(module).values()
        if isinstance(table, dict)
        for tag, cls in table.items()
        if isinstance(tag, int) and isinstance(cls, type) and issubclass(cls, Struct)
        if cls.__struct_config__.tag is None
    }


class _Describer:
    """Collects the layouts of records and of the structs and dataclasses nested in them."""

    def __init__(self) -> None:
        self.layouts: Layouts = {}
        self._labels: dict[type, str] = {}
        self._external_tags = _external_tags()

    def add(self, info: inspect.StructType | inspect.DataclassType) -> str:
        """Describe a record, unless that has been done, and return its label."""
        if info.cls not in self._labels:
            count = sum(cls.__name__ == info.cls.__name__ for cls in self._labels)
            label = self._labels[info.cls] = info.cls.__name__ + (f"#{count + 1}" if count else "")
            fields = [
                Field(each.encode_name, self._type(each.type), not each.required) for each in info.fields
            ]
            self.layouts[label] = Layout(self._form(info), tuple(fields))
        return self._labels[info.cls]

    def _form(self, info: inspect.StructType | inspect.DataclassType) -> str:
        if isinstance(info, inspect.DataclassType):
            return "map"
        if info.tag is not None:
            return f"list tag {info.tag}" if info.array_like else f"map {info.tag_field} {info.tag}"
        form = "list" if info.array_like else "map"
        return f"{form} header {self._external_tags[info.cls]}" if info.cls in self._external_tags else form

    def _type(self, info: Any) -> str:
        match info:
            case inspect.Metadata(type=inner):
                return self._type(inner)
            case inspect.StructType() | inspect.DataclassType():
                return f"<{self.add(info)}>"
            case inspect.EnumType(cls=cls):
                return f"enum({', '.join(sorted(str(member.value) for member in cls))})"
            case inspect.LiteralType(values=values):
                return f"enum({', '.join(sorted(map(str, values)))})"
            case inspect.UnionType(types=types):
                return " | ".join(map(self._type, types))
            case inspect.CollectionType(item_type=item):
                return f"list[{self._type(item)}]"
            case inspect.TupleType(item_types=items):
                return f"tuple[{', '.join(map(self._type, items))}]"
            case inspect.DictType(key_type=key, value_type=value):
                return f"dict[{self._type(key)}, {self._type(value)}]"
        return type(info).__name__.removesuffix("Type").lower()


def current_layouts() -> Layouts:
    """Describe the records of the current source."""
    describer = _Describer()
    for info in inspect.multi_type_info(record_classes()):
        assert isinstance(info, inspect.StructType)
        describer.add(info)
    return describer.layouts


def format_layouts(layouts: Layouts) -> str:
    """Return the text of `records.txt`, ordered by form and tag."""
    blocks = [
        "\n  ".join([f"{layout.form}: {label}", *map(str, layout.fields)])
        for label, layout in layouts.items()
    ]
    blocks.sort(key=lambda block: re.sub(r"\d+", lambda number: number[0].zfill(4), block))
    return "\n\n".join(blocks) + "\n"


def parse_layouts(text: str) -> Layouts:
    """Read what `format_layouts` has written."""
    layouts = {}
    for block in text.strip().split("\n\n"):
        heading, *lines = block.split("\n  ")
        form, label = heading.split(": ")
        fields = []
        for line in lines:
            name, type_text = line.removesuffix(" =").split(" ", 1)
            fields.append(Field(name, type_text, line.endswith(" =")))
        layouts[label] = Layout(form, tuple(fields))
    return layouts


def broken_records(old: Layouts, new: Layouts) -> list[str]:
    """Return the labels of the old records that have no compatible successor of their own."""

    def same_type(before: Field, after: Field) -> bool:
        nested = zip(REFERENCE.findall(before.type), REFERENCE.findall(after.type), strict=True)
        return REFERENCE.sub("<>", before.type) == REFERENCE.sub("<>", after.type) and all(
            is_compatible(old[old_label], new[new_label]) for old_label, new_label in nested
        )

    def is_compatible(before: Layout, after: Layout) -> bool:
        if before.form != after.form:
            return False
        old_names, by_name = [field.name for field in before.fields], {f.name: f for f in after.fields}
        if before.form.startswith("list"):
            successors = list(after.fields[: len(old_names)])
        else:
            successors = [by_name[name] for name in old_names if name in by_name]
        return (
            len(successors) == len(old_names)
            and all(field.has_default for field in after.fields if field not in successors)
            and all(
                same_type(field, successor)
                and successor.has_default >= field.has_default
                # A list field may be renamed, but not to the name of another: that is a change of order.
                and (successor.name == field.name or successor.name not in old_names)
                for field, successor in zip(before.fields, successors, strict=True)
            )
        )

    def class_name(label: str) -> str:
        return label.partition("#")[0]

    unmatched, unclaimed = dict(old), dict(new)

    def match(label: str, candidates: list[str]) -> None:
        for candidate in sorted(candidates, key=lambda candidate: len(new[candidate].fields)):
            if is_compatible(old[label], new[candidate]):
                del unmatched[label], unclaimed[candidate]
                return

    for label in old:
        match(label, [other for other in unclaimed if class_name(other) == class_name(label)])
    # The rest were renamed. Taking the name of another unmatched record is a swap of tags, not a rename.
    taken = set(map(class_name, unmatched))
    for label in sorted(unmatched, key=lambda label: -len(old[label].fields)):
        match(label, [other for other in unclaimed if class_name(other) not in taken])
    return sorted(unmatched)


if __name__ == "__main__":
    FILE.write_text(format_layouts(current_layouts()))
