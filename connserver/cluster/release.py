"""The release identifier that processes on different machines compare.

Two checkouts can have the same `__version__` but different messages. The identifier therefore includes a hash
of all message definitions and of the chunk format, which changes automatically with them.
"""

from __future__ import annotations

from enum import EnumMeta
from functools import cache
from hashlib import blake2b
from typing import Any

from connserver import __version__
from connserver.cluster import messages
from connserver.cluster.codec import WIRE_VERSION
from connserver.protocol.records import Record
from connserver.transport.chunks import CHUNK_FORMAT


@cache
def release() -> str:
    """Return the release identifier, VERSION+HASH."""
    definitions = [f"{name}: {_describe(getattr(messages, name))}" for name in sorted(messages.__all__)]
    text = "\n".join([str(WIRE_VERSION), CHUNK_FORMAT, *definitions])
    return f"{__version__}+{blake2b(text.encode(), digest_size=4).hexdigest()}"


def _describe(definition: Any) -> str:
    if isinstance(definition, type) and issubclass(definition, Record):
        fields = " ".join(f"{name} {hint}" for name, hint in definition.__annotations__.items())
        return f"{definition.__struct_config__.tag} {fields}"
    return repr(list(definition) if isinstance(definition, EnumMeta) else definition)
