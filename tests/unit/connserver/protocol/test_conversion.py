"""Conversion to the type of an annotation, and the errors for values that do not fit."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NewType, NotRequired, Optional, TypedDict

import pytest

from connserver.limits import LARGEST_INTEGER
from connserver.protocol.conversion import convert, converter, to_text, type_name
from connserver.protocol.ids import ObjectId, object_id
from connserver.protocol.model import Siblings, Value
from connserver.protocol.references import Ref

UserName = NewType("UserName", str)


class Point(TypedDict):
    x: float
    y: NotRequired[float]


class Flag(TypedDict):
    x: float
    tags: list[str] = []  # type: ignore[misc]


@pytest.mark.parametrize(
    ("value", "annotation", "wanted"),
    [
        ("5", int, 5),
        ("-0", int, 0),
        ("+7", int, 7),
        (str(LARGEST_INTEGER), int, LARGEST_INTEGER),
        (5.0, int, 5),
        (-0.0, int, 0),
        ("5.0", int, 5),
        ("1e+06", int, 1_000_000),
        (5, float, 5.0),
        ("5", float, 5.0),
        ({"x": "1"}, Flag, {"x": 1.0, "tags": []}),
        ({"x": 1, "tags": "a"}, Flag, {"x": 1.0, "tags": ["a"]}),
        ("-1.5e3", float, -1500.0),
        (".5", float, 0.5),
        ("true", bool, True),
        ("0", bool, False),
        ("AAE=", bytes, b"\0\1"),
        ("", bytes, b""),
        ("", str, ""),
        ("", None, None),
        (None, None, None),
        ("", int | None, None),
        ("5", int | None, 5),
        ("5", Optional[int], 5),  # noqa: UP045
        ("", str | None, ""),
        (None, str | None, None),
        ("5", int | str, "5"),
        (5, int | str, 5),
        ("5", None | int, 5),
        ("", None | list[int], []),
        (5, float | None, 5.0),
        (5, float | int, 5),
        (["1", "2"], list[int], [1, 2]),
        ("", list[int], []),
        ("7", list[int], [7]),
        ({"x": "1"}, list[dict[str, int]], [{"x": 1}]),
        (Siblings(["1", "2"]), list[int], [1, 2]),
        (Siblings([Siblings(["1", "2"]), "3"]), list[list[int]], [[1, 2], [3]]),
        (["1", "x"], tuple[int, str], [1, "x"]),
        (["1", "2"], tuple[int, ...], [1, 2]),
        ("", dict[str, int], {}),
        ({"a": "1"}, dict[str, int], {"a": 1}),
        ({"a": ["1"]}, dict[str, list[int]], {"a": [1]}),
        ({"x": "1"}, Point, {"x": 1.0}),
        ({"x": "1", "y": 2}, Point, {"x": 1.0, "y": 2.0}),
        ("b", Literal["a", "b"], "b"),
        ("2", Literal[1, 2], 2),
        ("x", UserName, "x"),
        ("5", Annotated[int, "a note"], 5),
        ("0001000000000002", ObjectId, object_id(1, 2)),
        ("1:2", ObjectId, object_id(1, 2)),
        ({"a": [1, "x"]}, Any, {"a": [1, "x"]}),
        ([1, "x"], list, [1, "x"]),
        ({"a": 1}, dict, {"a": 1}),
        ([1, "x"], Value, [1, "x"]),
        ("x", object, "x"),
    ],
)
def test_values_are_converted_to_the_annotated_type(value: Any, annotation: Any, wanted: Any) -> None:
    found = convert(value, annotation)
    assert found == wanted
    assert type(found) is type(wanted)
    assert converter(annotation)(value) == wanted


@pytest.mark.parametrize(
    ("value", "annotation", "reason"),
    [
        ("abc", int, "must be an integer, not 'abc'"),
        ("", int, "must be an integer"),
        (" 5", int, "must be an integer"),
        ("5.5", int, "must be an integer, not '5.5'"),
        ("٥", int, "must be an integer"),
        ("1_000", int, "must be an integer"),
        (5.5, int, "must be an integer, not a float"),
        (1e300, int, "an integer within"),
        (str(LARGEST_INTEGER + 1), int, "an integer within"),
        ("9" * 5000, int, "must be an integer"),
        (True, int, "must be an integer, not a boolean"),
        (None, int, "must be an integer, not null"),
        ("nan", float, "must be a number"),
        ("inf", float, "must be a number"),
        ("1e999", float, "must be a number"),
        (True, float, "must be a number"),
        ("yes", bool, "must be true or false"),
        (1, bool, "must be true or false, not an integer"),
        (5, str, "must be text, not an integer"),
        (None, str, "must be text, not null"),
        (Siblings(["a", "b"]), str, "must be text, not a repeated element"),
        ("a=", bytes, "must be base64"),
        ("é", bytes, "must be base64"),
        ("x", None, "must be null"),
        ("x", int | None, "must be integer or null"),
        (5, list[int], "must be a list of integer, not an integer"),
        (["1", "x"], list[int], "item 1: must be an integer, not 'x'"),
        ({"a": ["x"]}, dict[str, list[int]], "'a': item 0: must be an integer"),
        (["1"], tuple[int, str], "a list of"),
        ("x", dict[str, int], "must be a map of integer, not 'x'"),
        (Siblings([{}, {}]), dict[str, int], "must be a map of integer, not a repeated element"),
        ({"y": 1}, Point, "'x' is missing"),
        ({"x": 1, "z": 1}, Point, "'z' is unknown"),
        ("c", Literal["a", "b"], "must be one of 'a', 'b'"),
        ("1:70000000000000000", ObjectId, "not an object id"),
        ("nothing", ObjectId, "not an object id"),
        ("bob", Ref, "or user:NAME for a player"),
        (5, ObjectId, "an object id"),
        (Siblings(["a", "b"]), Any, "occurs 2 times"),
        ({"x": [{"a": Siblings(["a", "b"])}]}, Any, "the element 'a' occurs 2 times"),
    ],
)
def test_an_error_says_what_the_value_must_be(value: Any, annotation: Any, reason: str) -> None:
    with pytest.raises(ValueError, match="^.*" + reason.replace("(", r"\(")):
        convert(value, annotation)


@pytest.mark.parametrize("annotation", [set[list[int]], complex, dict[float, str], "Player"])
def test_unsupported_annotations_are_refused(annotation: Any) -> None:
    with pytest.raises(TypeError, match="cannot be sent in messages"):
        converter(annotation)


def test_type_names_are_readable() -> None:
    assert type_name(list[int | None]) == "list of integer or null"
    assert type_name(dict[str, bytes]) == "map of base64"
    assert type_name(ObjectId) == "object id"


def test_long_values_are_shortened_in_errors() -> None:
    with pytest.raises(ValueError, match="must be") as raised:
        convert("x" * 60_000, int)
    assert len(str(raised.value)) < 100


@pytest.mark.parametrize("value", ["x", "", True, False, 0, -5, 0.1, 1e300, -0.0, b"", b"\xff"])
def test_values_survive_conversion_to_text(value: Any) -> None:
    back = convert(to_text(value), type(value))
    assert (type(back), repr(back)) == (type(value), repr(value))


@pytest.mark.parametrize("value", [[], {}, (1,)])
def test_lists_and_maps_have_no_text_form(value: Any) -> None:
    with pytest.raises(TypeError, match="no text form"):
        to_text(value)
