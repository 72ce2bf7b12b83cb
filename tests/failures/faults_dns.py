"""A DNS server that stops responding while nodes need to find each other."""

from __future__ import annotations

import contextlib

from tests.failures.faults import KillNode
from tests.failures.name_server import NameServer, named
from tests.failures.nodes import World


class SlowDns(KillNode):
    """The DNS server does not respond while a primary's node crashes and restarts.

    The hosts of all nodes have names, which the others look up.
    """

    name = "slow-dns"
    needs_cuts = True
    until_served = True

    def __init__(self) -> None:
        super().__init__()
        self._usual = ""
        self._named = contextlib.ExitStack()
        self._server: NameServer | None = None
        self._asked = 0

    def prepare(self, world: World) -> None:
        self._usual = world.file.read_text()
        self._server = self._named.enter_context(named(world))
        world.restart()
        super().prepare(world)

    def strike(self, world: World) -> None:
        assert self._server is not None
        self._server.delay_s = None
        self._server.asked.clear()
        super().strike(world)

    def heal(self, world: World) -> None:
        assert self._server is not None
        super().heal(world)
        self._asked = self._server.asked.total()
        self._server.delay_s = 0

    def end(self, world: World) -> None:
        world.restart(self._usual)
        self._named.close()

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or ("" if self._asked else "no node asked for a name")
