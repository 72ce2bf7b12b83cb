"""Players who pay, and whose access changes for good. The other features do not know them."""

from __future__ import annotations

from connserver.auth.player_keys import player_of
from connserver.protocol.ids import named_id
from tests.simulation.swarm.restores.facts import Attempt, Fact

ROLES = ("moderator", "tester")


class Customer:
    """`devices` says for each further device's key whether it may log in. `sessions` has resume tokens.

    `traces` has the tickets that an erasure must remove, and the times at which they were acknowledged.
    """

    def __init__(self, label: str, key: str) -> None:
        self.label = label
        self.key = key
        self.name = player_of(key)
        self.oid = named_id("user", self.name)
        self.is_banned = Fact(False)
        self.roles = {role: Fact(False) for role in ROLES}
        self.password = Fact("")
        self.devices: dict[str, Fact] = {}
        self.sessions: dict[str, str] = {}
        self.traces: dict[str, float] = {}
        self.erasures: list[Attempt] = []

    def may_be_erased_after(self, time: float) -> bool:
        return any(erasure.mark is None or erasure.mark.time >= time for erasure in self.erasures)

    def is_erased_after(self, time: float) -> bool:
        return any(erasure.is_certain and erasure.mark.time > time for erasure in self.erasures)
