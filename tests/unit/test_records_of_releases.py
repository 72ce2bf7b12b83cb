"""Two releases can run side by side: each reads the records of the other."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
from msgspec import inspect

from connserver.cluster.codec import decode
from connserver.cluster.messages import ProcessTable
from connserver.protocol.records import Record, record_reader
from tests.compatibility.record_descriptions import (
    FILE,
    broken_records,
    current_layouts,
    parse_layouts,
    record_classes,
)

RECORDS = [record for record in record_classes() if record.__struct_fields__]

EXAMPLE = """
list tag 1: Ping
  group int
  view int
  peer <Peer>

list tag 2: Pong
  group int
  view int
  peer <Peer>

map: Peer
  node str
  port int =
"""


def test_the_records_of_the_last_release_are_unchanged() -> None:
    broken = broken_records(parse_layouts(FILE.read_text()), current_layouts())
    assert not broken, (
        f"{FILE.name} has the records of the last release, which runs beside this one during an upgrade. "
        "Keep tags, map keys, and the order and types of fields. Add new fields at the end, with a default"
    )


@pytest.mark.parametrize(
    ("old", "new", "broken"),
    [
        ("Ping", "Probe", []),
        ("Peer", "Address", []),
        ("view int", "term int", []),
        ("port int =", "port int =\n  zone str =", []),
        ("port int =", "port int =\n  zone str", ["Peer", "Ping", "Pong"]),
        ("port int =", "port int", ["Peer", "Ping", "Pong"]),
        ("node str", "name str", ["Peer", "Ping", "Pong"]),
        ("tag 1", "tag 3", ["Ping"]),
        ("view int", "view str", ["Ping", "Pong"]),
        ("group int\n  view int", "view int\n  group int", ["Ping", "Pong"]),
        ("\n  peer <Peer>", "", ["Ping", "Pong"]),
    ],
)
def test_only_a_change_of_the_encoding_breaks_a_record(old: str, new: str, broken: list[str]) -> None:
    assert broken_records(parse_layouts(EXAMPLE), parse_layouts(EXAMPLE.replace(old, new))) == broken


def test_records_with_the_same_fields_cannot_swap_tags() -> None:
    swapped = EXAMPLE.replace("1: Ping", "2: Ping").replace("2: Pong", "1: Pong")
    assert broken_records(parse_layouts(EXAMPLE), parse_layouts(swapped)) == ["Ping", "Pong"]


def sample(info: Any, *, unknown: bool, newest: bool) -> Any:
    """What a process sends for this type: with an unknown `unknown` field, or without its `newest` ones, in
    each record."""
    match info:
        case inspect.Metadata(type=inner):
            return sample(inner, unknown=unknown, newest=newest)
        case inspect.StructType() | inspect.DataclassType():
            fields = [each for each in info.fields if newest or each.required]
            values = {each.encode_name: sample(each.type, unknown=unknown, newest=newest) for each in fields}
            tag, is_list = getattr(info, "tag", None), getattr(info, "array_like", False)
            values = ({} if tag is None else {info.tag_field: tag}) | values
            values |= {"further": [1, "x"]} if unknown else {}
            return list(values.values()) if is_list else values
        case inspect.CollectionType(item_type=item):
            return [sample(item, unknown=unknown, newest=newest)]
        case inspect.TupleType(item_types=items):
            return [sample(item, unknown=unknown, newest=newest) for item in items]
        case inspect.DictType():
            return {}
        case inspect.UnionType(types=types):
            return sample(types[0], unknown=unknown, newest=newest)
        case inspect.EnumType(cls=cls):
            return next(iter(cls)).value
        case inspect.LiteralType(values=literals):
            return literals[0]
        case inspect.StrType():
            return "n1"
        case inspect.BytesType():
            return b""
        case inspect.BoolType():
            return True
    return 1


@pytest.mark.slow(after=50)
@pytest.mark.parametrize("record", RECORDS, ids=lambda record: str(record.__name__))
def test_a_record_of_another_release_can_be_read(record: type[Record]) -> None:
    read, info = record_reader(record), inspect.type_info(record)
    plain = read(msgpack.packb(sample(info, unknown=False, newest=True)))
    assert read(msgpack.packb(sample(info, unknown=True, newest=True))) == plain
    assert isinstance(read(msgpack.packb(sample(info, unknown=False, newest=False))), record)


def test_the_codec_reads_messages_of_other_releases() -> None:
    info = inspect.type_info(ProcessTable)
    plain, newer = (msgpack.packb(sample(info, unknown=each, newest=True)) for each in (False, True))
    assert decode(b"\x01" + newer) == decode(b"\x01" + plain)
