"""A released import path. The code is in `connserver.protocol.model`."""

from connserver.protocol.model import Message, Value

__all__ = ["Message", "Value"]
