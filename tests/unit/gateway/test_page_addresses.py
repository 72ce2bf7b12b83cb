"""The gateways that a page learns of when browsers omit the port."""

from __future__ import annotations

import pytest
from websockets.datastructures import Headers

from connserver.config import ClusterConfig, Endpoint, GatewayConfig, HttpsConfig, NodeConfig
from gateway.page_addresses import PageAddresses, page_hosts


def cluster(*ports: int, **sections: object) -> ClusterConfig:
    node = NodeConfig(
        name="n1", host="game.test", gateways=tuple(Endpoint("0.0.0.0", port) for port in ports)
    )
    return ClusterConfig(nodes=(node,), **sections)


@pytest.mark.parametrize(("first", "others"), [(443, b'[["", 443], ["", 9001]]'), (9000, b"= [].map")])
def test_a_page_on_port_443_learns_of_the_others_only_if_that_is_one_gateways_own_port(first, others):
    assert others in PageAddresses(cluster(first, 9001), "n1").script(Headers(Host="game.test"))


def test_the_pages_of_the_domain_may_always_connect(tmp_path):
    config = cluster(9000, gateway=GatewayConfig(files=tmp_path), https=HttpsConfig(domain="play.test"))
    assert page_hosts(config) == {"game.test:9000", "play.test:443", "play.test"}
