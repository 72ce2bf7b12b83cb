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
from connserver.transport.chunks import FORM


@cache
def release() -> str:
    """Return the release identifier, such as "0.1.0+2c92d709"."""
    said = [f"{name}: {_describe(getattr(messages, name))}" for name in sorted(messages.__all__)]
    text = "\n".join([str(WIRE_VERSION), FORM, *said])
    return f"{__version__}+{blake2b(text.encode(), digest_size=4).hexdigest()}"


def _describe(what: Any) -> str:
    if isinstance(what, type) and issubclass(what, Record):
        fields = " ".join(f"{name} {hint}" for name, hint in what.__annotations__.items())
        return f"{what.__struct_config__.tag} {fields}"
    return repr(list(what) if isinstance(what, EnumMeta) else what)
