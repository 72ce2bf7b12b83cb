"""XML: one `<msg>` element per message, as Flash's XMLSocket and its emulators send it.

    <msg method="chat.say" room="lobby"><text>hi &amp; bye</text><tags><_>a</_><_>b</_></tags></msg>

Each message gets a new parser: in a shared one an unclosed comment would swallow the next message. Document
types are refused, because they can define entities, and so are processing instructions.

Attributes and child elements are both fields. The root's attribute `method` is the field `msg`; a field
called `method` is a child. An element with fields is a map, one with only `<_>` children is a list, and any
other is text with its white space. Where this is ambiguous, the attribute `_` says what the element is:
`null`, `list` or `map`. So `<tags _="list"/>` is empty, and `<m _="map"><_>a</_></m>` is a map with one field
called `_`. Repeated siblings are kept as `Siblings`. White space between fields, comments, CDATA sections and
an XML declaration are allowed; text beside fields is not.

A key that cannot be the name of an element comes after a `=` in the attribute `_`, and the element is called
`_`: `<scores ann="5"><_ _="=7 seas">3</_></scores>`. An empty list there would have `_="list=7 seas"`.

When encoding, scalars become attributes, and maps, lists and null become children, so that the place of a
field does not depend on its value. TAB, LF and CR in attributes and CR in text become character references,
because a parser would change them.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final
from xml.parsers.expat import ExpatError, ParserCreate

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.conversion import to_text
from connserver.protocol.model import MAX_NESTING_DEPTH, Message, Siblings, Value, check_message, shown

_BLANK: Final = " \t\r\n"
_MARKS: Final = frozenset({"null", "list", "map"})

_control = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f]").sub
_loose_ampersand = re.compile(
    r"&(?!(?:amp|lt|gt|quot|apos|#(?:9|10|13|3[2-9]|[4-9][0-9]|[0-9]{3,})|#x(?:[9AaDd]|[2-9A-Fa-f][0-9A-Fa-f]+));)"
).sub
MAX_HEAD_FIELDS: Final = 1_024
"""Maximum number of fields searched for `msg` and `id` in an invalid message, and of errors repaired in it.
"""


def decode(data: bytes, limits: Limits, require_msg: bool = True) -> Message:
    """Decode a message; ClientError says where it is invalid."""
    reader = _Reader(min(limits.nesting_levels, MAX_NESTING_DEPTH), limits.fields)
    _read(data, reader)
    message = reader.message
    check_message(message, limits, require_msg)
    return message


def _read(data: bytes, reader: _Reader) -> None:
    parser = ParserCreate("utf-8")
    parser.buffer_text = True
    parser.StartElementHandler = reader.start
    parser.EndElementHandler = reader.end
    parser.CharacterDataHandler = reader.characters
    parser.StartDoctypeDeclHandler = _refuse_doctype
    parser.ProcessingInstructionHandler = _refuse_instruction
    parser.XmlDeclHandler = _check_declaration
    try:
        parser.Parse(data, True)
    except ExpatError as error:
        raise ClientError("bad_message", f"invalid XML message: {error}") from None


def is_whole(data: bytes) -> bool:
    """Whether the message ends like its element."""
    return data.endswith(b"</msg>") or (data.endswith(b"/>") and data.count(b"<") == 1)


def head(data: bytes) -> list[tuple[str, Value]]:
    """The fields `msg` and `id` of an invalid message, if they come before what is invalid.

    Characters that XML does not allow, and `&` without an entity, are the usual mistakes; they are replaced
    first.
    """
    text = _control(" ", data.decode(errors="replace"), MAX_HEAD_FIELDS)
    reader = _Reader(MAX_NESTING_DEPTH, MAX_HEAD_FIELDS)
    try:
        _read(_loose_ampersand(" ", text, MAX_HEAD_FIELDS).encode(), reader)
    except ClientError:
        pass
    members = reader.open[0].members if reader.open else reader.message
    return [(name, value) for name, value in members.items() if name in ("msg", "id")]


def _refuse_doctype(*details: object) -> None:
    raise ClientError("bad_message", "a message must not have a DOCTYPE")


def _refuse_instruction(target: str, data: str) -> None:
    raise ClientError("bad_message", f"a message must not have processing instructions ({shown(target)})")


def _check_declaration(version: str, encoding: str | None, standalone: int) -> None:
    if encoding is not None and encoding.lower() != "utf-8":
        raise ClientError("bad_message", f"the encoding must be UTF-8, not {shown(encoding)}")


class _Element:
    """An open element. `members` starts with its attributes. `key`, if set, replaces its name."""

    __slots__ = ("attribute_count", "has_children", "key", "mark", "members", "text")

    def __init__(self, members: dict[str, Any], mark: str | None, key: str | None) -> None:
        self.members: dict[str, Value] = members
        self.attribute_count = len(members)
        self.has_children = False
        self.key = key
        self.mark = mark  # one of _MARKS, or None if the content decides the type
        self.text = ""


class _Reader:
    """Builds one message from the callbacks of the parser."""

    __slots__ = ("fields", "levels", "message", "open")

    def __init__(self, levels: int, fields: int) -> None:
        self.levels = levels  # the maximum depth
        self.fields = fields  # the maximum size of one map
        self.message: Message = {}
        self.open: list[_Element] = []  # the root first

    def start(self, name: str, attributes: dict[str, str]) -> None:
        """An element begins. Its attributes are the first members of its value."""
        mark = attributes.pop("_", None)
        key = None
        if self.open:
            if mark is not None and "=" in mark:
                mark, _, key = mark.partition("=")
                mark = mark or None
            if len(self.open) > self.levels:
                raise ClientError("too_large", "the message has too many nested maps and lists")
            parent = self.open[-1]
            if not parent.has_children:
                parent.has_children = True
                if parent.text and parent.text.strip(_BLANK):
                    raise _mixed(parent.text)
            if mark is not None and mark not in _MARKS:
                raise ClientError(
                    "bad_message",
                    f'the attribute "_" of {shown(name)} must be null, list or map, or a key after "="',
                )
        elif name != "msg" or mark is not None:
            raise ClientError(
                "bad_message",
                f"a message must be an element <msg> without the attribute '_', not {shown(name)}",
            )
        elif "method" in attributes:
            if "msg" in attributes:
                raise ClientError("bad_message", "the method occurs twice, as 'method' and as 'msg'")
            attributes = {"msg": attributes.pop("method"), **attributes}
        self.open.append(_Element(attributes, mark, key))

    def characters(self, text: str) -> None:
        """Text in the innermost element."""
        element = self.open[-1]
        if not element.has_children:
            element.text += text
        elif text.strip(_BLANK):
            raise _mixed(text)

    def end(self, name: str) -> None:
        """An element ends. Its value becomes a member of the surrounding one."""
        element = self.open.pop()
        members = element.members
        if not self.open:
            if element.text.strip(_BLANK):
                raise _mixed(element.text)
            self.message = members
            return
        value: Value = element.text
        if members or element.mark is not None:
            value = _value_of(element, name)
        parent = self.open[-1]
        if element.key is not None:
            name = element.key
            parent.mark = parent.mark or "map"  # a list has no keys
        siblings = parent.members
        if name not in siblings:
            siblings[name] = value
            if len(siblings) > self.fields:
                raise ClientError("too_large", f"a map has more than {self.fields} fields")
            return
        first = siblings[name]
        if type(first) is Siblings:
            first.append(value)
        elif name in list(siblings)[: parent.attribute_count]:
            raise ClientError(
                "bad_message", f"the name {shown(name)} occurs twice, as attribute and as element"
            )
        else:
            siblings[name] = Siblings((first, value))


def _value_of(element: _Element, name: str) -> Value:
    """The value of an element with members or with a mark."""
    members, mark = element.members, element.mark
    if element.text.strip(_BLANK):
        raise _mixed(element.text)
    if mark == "null" and not members:
        return None
    if mark != "map" and not element.attribute_count and "_" in members and len(members) == 1:
        items = members["_"]
        if mark == "null":
            raise ClientError("bad_message", f"{shown(name)} is marked as null but has items")
        return list(items) if type(items) is Siblings else [items]
    if mark == "list" and not members:
        return []
    if mark == "list" or mark == "null":
        raise ClientError("bad_message", f"{shown(name)} is marked as {mark} but has fields")
    return members


def _mixed(text: str) -> ClientError:
    return ClientError("bad_message", f"the text {shown(text.strip(_BLANK))} cannot be mixed with fields")


def encode(message: Message) -> bytes:
    """Encode a message as one element, without additional white space."""
    out = ["<msg"]
    _write_members("msg", message, out, _ROOT_CHILDREN)
    return "".join(out).encode()


_ROOT_CHILDREN: Final = frozenset({"_", "xmlns", "method"})
_CHILDREN: Final = frozenset({"_", "xmlns"})
"""Fields that are always written as children: as attributes these names have another meaning."""

_can_be_tag = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*\Z").match
_to_escape_in_attribute = re.compile('[&<>"\t\n\r]').search
_to_escape_in_text = re.compile("[&<>\r]").search
_TEXT_ESCAPES: Final = {ord("&"): "&amp;", ord("<"): "&lt;", ord(">"): "&gt;", ord("\r"): "&#13;"}
_ATTRIBUTE_ESCAPES: Final = _TEXT_ESCAPES | {ord('"'): "&quot;", ord("\t"): "&#9;", ord("\n"): "&#10;"}


def _write_members(tag: str, members: dict[str, Value], out: list[str], reserved: frozenset[str]) -> None:
    """Write the fields of an open `<tag`, and close it.

    `reserved` is _ROOT_CHILDREN for the message itself and _CHILDREN for a nested map, and also tells the two
    apart.
    """
    children: list[tuple[str, Value]] = []
    for name, value in members.items():
        if (
            value is None
            or isinstance(value, (dict, list))
            or name in reserved
            or (reserved is _CHILDREN and _key(name))
        ):
            children.append((name, value))
            continue
        text = value if type(value) is str else to_text(value)
        if _to_escape_in_attribute(text):
            text = text.translate(_ATTRIBUTE_ESCAPES)
        if name == "msg" and reserved is _ROOT_CHILDREN:
            name = "method"
        out.append(f' {name}="{text}"')
    if not children:
        out.append("/>")
        return
    out.append(">")
    for name, value in children:
        _write_element(name, value, out)
    out.append(f"</{tag}>")


@lru_cache(4_096)
def _key(name: str) -> str:
    """Return the `=key` suffix of the `_` attribute, or "" if the key is a valid element name."""
    return "" if _can_be_tag(name) else "=" + name.translate(_ATTRIBUTE_ESCAPES)


def _write_element(name: str, value: Value, out: list[str]) -> None:
    key = _key(name)
    tag = "_" if key else name
    mark = ""
    if isinstance(value, dict):
        mark = "map" if not value or (len(value) == 1 and "_" in value) else ""
    elif isinstance(value, list):
        mark = "" if value else "list"
    elif value is None:
        mark = "null"
    out.append(f'<{tag} _="{mark}{key}"' if mark or key else f"<{tag}")
    if isinstance(value, dict):
        _write_members(tag, value, out, _CHILDREN)
    elif value is None or value == []:
        out.append("/>")
    elif isinstance(value, list):
        out.append(">")
        for item in value:
            _write_element("_", item, out)
        out.append(f"</{tag}>")
    else:
        text = value if type(value) is str else to_text(value)
        if _to_escape_in_text(text):
            text = text.translate(_TEXT_ESCAPES)
        out.append(f">{text}</{tag}>")
