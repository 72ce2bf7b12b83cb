"""A gateway that sends its clients to other gateways."""

from __future__ import annotations

from pathlib import Path

from connserver.cluster.messages import GatewayAdvice
from tests.support.gateway_harness import Harness, line


def test_clients_of_an_isolated_gateway_do_not_wait_for_a_worker_that_still_seems_reachable(
    tmp_path: Path,
) -> None:
    world = Harness(tmp_path)
    client, wire = world.player()
    client.data_received(line({"msg": "buy", "id": 1}))
    world.gateway.advised(GatewayAdvice("node n1 is cut off", "", at_once=True))
    world.loop.run(0.3)
    assert wire.messages() == []
    world.loop.run(0.3)
    assert [message["code"] for message in wire.messages()] == [1012]
