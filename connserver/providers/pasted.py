"""Reads keys and IDs in the forms in which people paste them into shells, forms and environment files."""

from __future__ import annotations

import json
import re
import string
from base64 import b64decode
from contextlib import suppress
from typing import Any, Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_private_key

PADDING: Final = string.whitespace + "\"'`\u2018\u2019\u201c\u201d\u00a0\u200b\ufeff"


def trim(value: object) -> str:
    """Remove the quotes, spaces and invisible characters around a value."""
    return str(value).strip(PADDING)


def read_private_key(text: str) -> PrivateKeyTypes | None:
    """Read a PEM key, with any line breaks or none. Its body or its Base64 encoding also works."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        data = _decode_pem(text)
        if b"-----BEGIN" in data:  # the whole PEM file was in Base64
            data = _decode_pem(data.decode())
        return load_der_private_key(data, password=None)
    return None


def read_json_key(text: str) -> dict[str, Any]:
    """Read a JSON object, which may be quoted, escaped or in Base64. Returns {} for anything else."""
    with suppress(ValueError):
        if "{" not in text:
            text = b64decode(trim(text)).decode()
        text = text[text.index("{") : text.rindex("}") + 1].replace("\u00a0", " ")
        if re.match(r'[^"]*\\"', text):  # its first quote is escaped, so it was copied from a string
            text = json.loads(f'"{text}"', strict=False)
        file = json.loads(text, strict=False)  # `echo` and .env files turn \n into line breaks
        return file if isinstance(file, dict) else {}
    return {}


def _decode_pem(text: str) -> bytes:
    armored = re.search(r"BEGIN\s[A-Z\s]*PRIVATE\sKEY-+([^-]*)-+END", text)
    return b64decode(re.sub(r"\\+[nr]|\s", "", armored[1] if armored else trim(text)))
