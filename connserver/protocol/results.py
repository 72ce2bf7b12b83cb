"""How a reply carries a method's result, which is a map with any keys.

Its entries are the reply's fields if all keys can be. Otherwise the map is *nested* in the field `result`,
and `code` says so. That name is reserved, so no other successful reply has it.
"""

from __future__ import annotations

from typing import Final

from connserver.protocol.model import RESERVED, Message, is_name

NESTED: Final = "nested"


def fields_for(result: Message) -> Message:
    """Return the fields of the reply that carries a result."""
    if RESERVED.isdisjoint(result) and all(map(is_name, result)):
        return result
    return {"code": NESTED, "result": result}


def result_of(reply: Message) -> Message:
    """Return the result that a successful reply carries."""
    if reply.get("code") == NESTED and isinstance(result := reply.get("result"), dict):
        return result
    return {name: value for name, value in reply.items() if name not in ("msg", "id", "status")}
