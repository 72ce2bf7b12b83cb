"""Decodes hand-edited text files, whichever editor, shell or operating system saved them.

This covers cluster.toml, local.toml, plugin.toml, secrets, certificates, DSNs and maps. Windows tools add a
byte order mark or write UTF-16, and a secret often has a trailing newline that is not part of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from json import detect_encoding
from pathlib import Path
from typing import Final

_ASSIGNMENT: Final = re.compile(r"(?:export\s+)?\w*(?:dsn|url|uri)\s*[=:]\s*(.*)", re.IGNORECASE | re.DOTALL)
"""A line of an .env, TOML or YAML file. No option of PostgreSQL has a name that ends like these."""
_DRIVER: Final = re.compile(r"(postgres(?:ql)?)\+\w+://")
_SECRET_NAME: Final = re.compile(r"\A(?:export\s+)?[A-Z_]*(?:SECRET|KEY)[A-Z_]*\s*=")
_PEM_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----([A-Za-z0-9+/=\s]+)-----END \1-----")


def decode_text(data: bytes, errors: str = "strict") -> str:
    """The text of a file in UTF-8, UTF-16 or UTF-32, with "\\n" at line ends.

    `errors` is as for `bytes.decode`: by default, other content raises UnicodeDecodeError.
    """
    return data.decode(detect_encoding(data), errors).replace("\r\n", "\n").replace("\r", "\n")


def encode_like(text: str, original: bytes) -> bytes:
    """Encode edited text with the encoding and line endings of the original file."""
    encoding, text = detect_encoding(original), text.replace("\r\n", "\n")
    return (text.replace("\n", "\r\n") if "\r\n" in original.decode(encoding) else text).encode(encoding)


def versions(files: Iterable[Path]) -> list[tuple[int, int, int]]:
    """A value that changes with the contents of these files, which can be links; empty if one is missing."""
    try:
        return [(status.st_ino, status.st_mtime_ns, status.st_size) for status in map(Path.stat, files)]
    except OSError:
        return []


def secret_forms(content: bytes) -> tuple[bytes, ...]:
    """Return the distinct ways in which programs interpret a secret file.

    In order: the stripped bytes, with which `cs-cluster` signs; the stripped text in UTF-8, which differs
    only if an editor changed the encoding; that text as a line of an .env file, without its name and quotes;
    and the whole file, including its trailing newline.
    """
    forms = [content.strip()]
    try:
        text = decode_text(content).strip()
        forms += [text.encode(), unquoted(_SECRET_NAME.sub("", text)).encode()]
    except UnicodeDecodeError:
        pass  # random bytes
    return tuple(dict.fromkeys([*forms, content]))


def restore_pem(text: str) -> str:
    """Restore the lines of PEM blocks that were indented, quoted, joined, or escaped as in JSON."""

    def rewrap(block: re.Match[str]) -> str:
        lines = re.findall(".{1,64}", "".join(block[2].split()))
        return "\n".join(["", f"-----BEGIN {block[1]}-----", *lines, f"-----END {block[1]}-----", ""])

    return _PEM_BLOCK.sub(rewrap, re.sub(r"\\[rn]", "\n", text))


def unquoted(text: str) -> str:
    """A value of an .env file without the quotes and the line end that some programs leave around it."""
    text = text.strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"" else text


def parse_dsn(content: bytes) -> str:
    """Extract the DSN from a file, where it may be quoted or follow a name such as `DSN=`.

    Raises UnicodeDecodeError if the file is not text.
    """
    lines = [line.strip() for line in decode_text(content).split("\n")]
    dsn = " ".join(line for line in lines if line and not line.startswith("#"))
    if assigned := _ASSIGNMENT.fullmatch(dsn):
        dsn = assigned[1]
    dsn = unquoted(dsn)
    return _DRIVER.sub(r"\1://", dsn, count=1) if _DRIVER.match(dsn) else dsn
