"""Unwraps the JSON in which the purchase plugins of game engines hand receipts to a game.

Everything in it comes from the client, so it says only what to ask the store about.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final

from connserver.providers.pasted import trim

NESTED: Final = ("receipt", "payload", "json", "originaljson")
MAX_DEPTH: Final = 5


def unwrap(receipt: str) -> dict[str, str]:
    """Return the fields of all layers, named in lower case without underscores.

    Godot's `transaction_id` and Unity's `TransactionID` both become `transactionid`. `receipt` is the
    innermost layer if that is not a JSON object, and otherwise empty.
    """
    fields: dict[str, str] = {}
    layer: Any = receipt
    for _ in range(MAX_DEPTH):
        if isinstance(layer, str) and layer.lstrip().startswith(("{", '"{')):
            with suppress(ValueError, RecursionError):
                layer = json.loads(layer)
        if isinstance(layer, dict):
            members = {name.replace("_", "").lower(): value for name, value in layer.items() if value}
            fields |= {name: trim(value) for name, value in members.items() if type(value) in (str, int)}
            layer = next((members[name] for name in NESTED if name in members), "")
    return fields | {"receipt": trim(layer) if isinstance(layer, str) else ""}
