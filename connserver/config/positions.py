"""Finds the line of a key in a TOML file, and the lines with syntax errors, for error messages and edits.

Values come from `tomllib`, which has no line numbers. These come from a tree-sitter tree of the same text;
loading that library takes 40 ms, so it happens only if there is a fault to report or a file to edit.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

lazy from tree_sitter import Node

BACKSLASH_REMEDY = "write a path with forward slashes, or in single quotes"
MAX_SYNTAX_FAULTS: Final = 20
"""The maximum number of syntax errors reported per file."""

Where = tuple[str | int, ...]
"""The path of a value in a document: keys and list indices, outermost first."""

_LOOKALIKE = re.compile("[\u00a0\u2000-\u200b\u2018-\u201f\u202f\u3000\ufeff]")
_AT = re.compile(r"(.*?) \(at (?:line (\d+), column \d+|end of document)\)\Z", re.DOTALL)


@dataclass(frozen=True, slots=True)
class SyntaxFault:
    """A line with a syntax error."""

    line: int
    message: str


@dataclass(frozen=True, slots=True)
class ParsedToml:
    """The result of `read_toml`.

    With faults, `values` are those of the other lines, or None if these cannot be read without the
    broken ones.
    """

    values: dict[str, Any] | None
    faults: tuple[SyntaxFault, ...] = ()


def read_toml(text: str) -> ParsedToml:
    """Parse a text, and find as many syntax errors as possible."""
    try:
        return ParsedToml(tomllib.loads(text))
    except RecursionError:
        return ParsedToml(None, (SyntaxFault(1, "the values are nested too deeply"),))
    except tomllib.TOMLDecodeError as error:
        return _read_around(text, error)
    except ValueError:  # Python's limit on the digits of an integer
        return ParsedToml(None, (SyntaxFault(1, "a number in this file has too many digits"),))


def _read_around(text: str, error: tomllib.TOMLDecodeError) -> ParsedToml:
    """Blank each broken line that others do not depend on and parse again, so that all are reported."""
    lines = text.replace("\r\n", "\n").split("\n")
    faults: dict[int, str] = {}
    while True:
        line, message = _split(error, lines)
        if line in faults or len(faults) >= MAX_SYNTAX_FAULTS:
            return ParsedToml(None, _sorted(faults))
        faults[line] = message + _lookalike(lines[line - 1]) + _backslashes(message)
        # tomllib has one exception type, so only its text identifies an unclosed array or table.
        if message.startswith("Unclosed") or not _stands_alone(lines[line - 1]):
            return ParsedToml(None, _sorted(faults))
        lines[line - 1] = ""
        try:
            return ParsedToml(tomllib.loads("\n".join(lines)), _sorted(faults))
        except tomllib.TOMLDecodeError as next_error:
            error = next_error


def _lookalike(line: str) -> str:
    """Return a hint if the line has a typographic quote or space, as pasted from a web page; else ""."""
    match = _LOOKALIKE.search(line)
    return f"; it contains {match[0]!a}, which only looks like a plain space or quote" if match else ""


def _backslashes(message: str) -> str:
    """Return a hint if the parser's message is what a Windows path in double quotes causes; else ""."""
    return f"; {BACKSLASH_REMEDY}" if message.startswith(("Unescaped '\\'", "Invalid hex value")) else ""


def _stands_alone(line: str) -> bool:
    """Whether removing this line keeps the meaning of later lines: it is no header and opens nothing."""
    opened = sum(line.count(char) for char in "[{") - sum(line.count(char) for char in "]}")
    return not line.lstrip().startswith("[") and opened == 0 and '"""' not in line and "'''" not in line


def _split(error: tomllib.TOMLDecodeError, lines: list[str]) -> tuple[int, str]:
    """The line number and the message of a parser's error."""
    match = _AT.match(str(error))
    if match is None:
        return 1, str(error)
    if match[2]:
        return min(int(match[2]), len(lines)), match[1]
    # The parser notices an unclosed string only at the end of the file. It begins in the last line that gives
    # the same error when parsed alone.
    for number in range(len(lines), 0, -1):
        if lines[number - 1].strip() and _error_of(lines[number - 1]) == str(error):
            return number, f"{match[1]} before the end of the file"
    return len(lines), f"{match[1]} at the end of the file"


def _error_of(line: str) -> str:
    try:
        tomllib.loads(line)
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        return str(error)
    return ""


def _sorted(faults: dict[int, str]) -> tuple[SyntaxFault, ...]:
    return tuple(SyntaxFault(line, f"invalid TOML: {faults[line]}") for line in sorted(faults))


class Positions:
    """The line of every key and list item of one text."""

    def __init__(self, text: str) -> None:
        self._text = text

    def line(self, where: Where, default: int = 1) -> int:
        """The line of a value, or of the innermost section around it that is in the text; else `default`."""
        while where:
            if where in self._lines:
                return self._lines[where]
            where = where[:-1]
        return default

    def tables(self, name: str) -> list[slice]:
        """Return the lines of each `[name]` or `[[name]]`, from its header to its last key."""
        return [
            slice(node.start_point[0], _last_line(node))
            for node in self._root.children
            if node.type in ("table", "table_array_element") and _keys(node) == [name]
        ]

    def top_level(self) -> slice:
        """Return the lines up to the last key that is outside of all tables."""
        pairs = (node for node in self._root.children if node.type == "pair")
        return slice(0, max(map(_last_line, pairs), default=0))

    @cached_property
    def _root(self) -> Node:
        from tree_sitter import Language, Parser
        from tree_sitter_toml import language

        return Parser(Language(language())).parse(self._text.encode()).root_node

    @cached_property
    def _lines(self) -> dict[Where, int]:
        lines: dict[Where, int] = {}
        counts: dict[Where, int] = {}
        for node in self._root.children:
            if node.type == "pair":
                _record_pair(lines, (), node)
            elif node.type in ("table", "table_array_element"):
                _record_table(lines, counts, node)
        return lines


def _record_table(lines: dict[Where, int], counts: dict[Where, int], node: Node) -> None:
    """Record the lines of a `[table]`, or of the next element of a `[[table]]`, and of its keys."""
    keys = _keys(node)
    if not keys:
        return
    where: Where = ()
    for number, key in enumerate(keys):
        where = (*where, key)
        lines.setdefault(where, _line(node))
        if number == len(keys) - 1 and node.type == "table_array_element":
            counts[where] = counts.get(where, 0) + 1
        if where in counts:
            where = (*where, counts[where] - 1)
    lines.setdefault(where, _line(node))
    for child in node.children:
        if child.type == "pair":
            _record_pair(lines, where, child)


def _record_pair(lines: dict[Where, int], where: Where, pair: Node) -> None:
    for key in _keys(pair):
        where = (*where, key)
        lines.setdefault(where, _line(pair))
    if pair.named_children:
        _record_value(lines, where, pair.named_children[-1])


def _record_value(lines: dict[Where, int], where: Where, value: Node) -> None:
    if value.type == "inline_table":
        for child in value.named_children:
            if child.type == "pair":
                _record_pair(lines, where, child)
    elif value.type == "array":
        items = (child for child in value.named_children if child.type not in ("comment", "ERROR"))
        for index, item in enumerate(items):
            lines.setdefault((*where, index), _line(item))
            _record_value(lines, (*where, index), item)


def _keys(node: Node) -> list[str]:
    """The parts of a dotted key. tomllib splits it, because parts can be quoted."""
    written = next((child for child in node.children if child.type.endswith("_key")), None)
    if written is None or written.text is None:
        return []
    try:
        return list(_descend(tomllib.loads(f"{written.text.decode()} = 0")))
    except tomllib.TOMLDecodeError:
        return []


def _descend(table: dict[str, Any]) -> Iterator[str]:
    while isinstance(table, dict):
        key, table = next(iter(table.items()))
        yield key


def _line(node: Node) -> int:
    return node.start_point[0] + 1


def _last_line(node: Node) -> int:
    return max(child.end_point[0] for child in node.children if child.type != "comment") + 1
