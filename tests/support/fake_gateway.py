"""A gateway in the test's event loop, for the Python client."""

from __future__ import annotations

import asyncio
from typing import Any

from connserver.client import transports
from connserver.protocol.model import Message

PATIENCE_S = 20.0


class Gateway:
    """A fake connection to a gateway. `refused` maps the methods that it refuses to their error codes."""

    def __init__(self) -> None:
        self.received_at = 0.0
        self.asked: list[tuple[str, Any]] = []
        self.refused: dict[str, str] = {}

    async def open(self, *more: Any) -> Gateway:
        """Replace `open_transport`."""
        self.say: transports.Received = more[-2]
        return self

    def send(self, message: Message) -> None:
        method = str(message["msg"])
        reply: Message = {"msg": method, "status": 0, "resume": "t"}
        if "id" in message:
            self.asked.append((method, message.get("room")))
            reply = {"msg": method, "id": message["id"], "status": 0, "seq": 3, "members": ["ann"]}
        if method in self.refused:
            reply |= {"status": 1, "error": self.refused[method], "reason": "because"}
        asyncio.get_running_loop().call_soon(self.say, reply)

    def close(self) -> None:
        pass
