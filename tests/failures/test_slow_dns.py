"""Nodes with host names while the DNS server is unresponsive."""

from __future__ import annotations

from collections import Counter

import pytest

from connserver.client.blocking import Client
from connserver.protocol.encodings import Encoding
from tests.failures.name_server import named
from tests.failures.nodes import GATEWAY_PORT, World, new_world
from tests.support.network import possible

pytestmark = pytest.mark.integration

ANSWER_S = 30.0
LOGINS_PER_LOOKUP = 20
"""An unbounded number would reach the limit on new users from one address."""


def states(world: World, node: str) -> dict[str, str]:
    """The states of all nodes, as this one sees them."""
    status = world.status(node)
    return {row["name"]: row["state"] for row in status["nodes"]} if status else {}


def log_in(world: World, node: str, user: str) -> None:
    with Client(world.nodes[node].address, GATEWAY_PORT, Encoding.JSON, timeout_s=ANSWER_S) as client:
        client.send({"msg": "login", "user": user})
        assert not client.reply(ANSWER_S)[0].failed


def test_resolving_a_lost_node_does_not_disturb_the_others() -> None:
    """The other nodes keep looking up its name and get no answer."""
    if not possible():
        pytest.skip("needs network namespaces, which only root may make")
    with new_world(groups=1) as world, named(world) as names:
        world.up()
        names.delay_s = None
        world.nodes["n3"].kill()
        names.asked.clear()
        logins: Counter[int] = Counter()
        while names.asked["n3.test"] < 8:  # the system asks again after five seconds
            for node in ("n1", "n2"):
                lookup = names.asked["n3.test"]
                if logins[lookup] < LOGINS_PER_LOOKUP:
                    logins[lookup] += 1
                    log_in(world, node, f"user-{logins.total()}")
                seen = states(world, node)
                assert (seen.get("n1"), seen.get("n2")) == ("alive", "alive")
        names.delay_s = 0
        world.up()
        assert states(world, "n1") == dict.fromkeys(world.nodes, "alive")
