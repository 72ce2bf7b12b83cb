"""Text files that people write, as editors and shells of all systems save them.

Every such file is decoded here: cluster.toml, local.toml, plugin.toml, secrets, certificates and DSNs.
Windows adds a byte order mark or writes UTF-16, and a secret often has a line end that is no part of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from json import detect_encoding
from pathlib import Path
from typing import Final

_ASSIGNED: Final = re.compile(r"(?:export\s+)?\w*(?:dsn|url|uri)\s*[=:]\s*(.*)", re.IGNORECASE | re.DOTALL)
"""A line of an .env, TOML or YAML file. No option of PostgreSQL has a name that ends like these."""
_DRIVER: Final = re.compile(r"(postgres(?:ql)?)\+\w+://")


def decode_text(data: bytes) -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, with "\\n" at line ends; else UnicodeDecodeError."""
    return data.decode(detect_encoding(data)).replace("\r\n", "\n").replace("\r", "\n")


def encode_like(text: str, original: bytes) -> bytes:
    """An edited text, with the encoding and the line ends of the file that it was decoded from."""
    encoding = detect_encoding(original)
    return (text.replace("\n", "\r\n") if "\r\n" in original.decode(encoding) else text).encode(encoding)


def versions(files: Iterable[Path]) -> list[tuple[int, int, int]]:
    """A value that changes with the contents of these files, which can be links; empty if one is missing."""
    try:
        return [(found.st_ino, found.st_mtime_ns, found.st_size) for found in map(Path.stat, files)]
    except OSError:
        return []


def secret_forms(content: bytes) -> tuple[bytes, ...]:
    """What programs take for the secret in a file, without duplicates.

    First the bytes without white space at both ends, with which `cs-cluster` signs; then the text in UTF-8,
    which is the same unless an editor has changed the encoding; then the whole file, with its line end.
    """
    forms = [content.strip()]
    try:
        forms.append(decode_text(content).strip().encode())
    except UnicodeDecodeError:
        pass  # random bytes
    return tuple(dict.fromkeys([*forms, content]))


def unquoted(text: str) -> str:
    """A value of an .env file without the quotes and the line end that some programs leave around it."""
    text = text.strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def dsn_of(content: bytes) -> str:
    """The DSN in a file: alone, in quotes, or after a name such as `DSN=`; UnicodeDecodeError if it is no
    text."""
    lines = [line.strip() for line in decode_text(content).split("\n")]
    dsn = " ".join(line for line in lines if line and not line.startswith("#"))
    if assigned := _ASSIGNED.fullmatch(dsn):
        dsn = assigned[1]
    dsn = unquoted(dsn)
    return _DRIVER.sub(r"\1://", dsn, count=1) if _DRIVER.match(dsn) else dsn
