"""Which version of ConnServer this is, as processes of different machines compare it.

Two checkouts of the source can have the same `__version__` and yet send different messages. So `release`
contains a hash of all messages between processes and of the form in which long ones are sent, which follows
every change of them by itself.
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
    """Such as "0.1.0+2c92d709". Only processes that have the same one work together."""
    said = [f"{name}: {_describe(getattr(messages, name))}" for name in sorted(messages.__all__)]
    text = "\n".join([str(WIRE_VERSION), FORM, *said])
    return f"{__version__}+{blake2b(text.encode(), digest_size=4).hexdigest()}"


def _describe(what: Any) -> str:
    if isinstance(what, type) and issubclass(what, Record):
        fields = " ".join(f"{name} {hint}" for name, hint in what.__annotations__.items())
        return f"{what.__struct_config__.tag} {fields}"
    return repr(list(what) if isinstance(what, EnumMeta) else what)
