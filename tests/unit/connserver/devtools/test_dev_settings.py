"""What `dev` changes in a configuration, and nothing else does: logins, and who reaches the gateways."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from connserver.admin.host.checks.ports import refuse_taken_endpoints
from connserver.config import ClusterConfig, Endpoint, GatewayConfig, Overrides, load_cluster
from connserver.config.developer import Developer, extra_page_endpoint, for_developer
from connserver.devtools.page_address import page_endpoint, page_origins, reserve_page
from connserver.errors import ClusterError
from gateway.connection.origins import Pages

TOML = """
[cluster]
name = "t"
[[nodes]]
name = "n1"
gateways = ["127.0.0.1:9000", "0.0.0.0:9001"]
[gateway]
allowed_origins = ["https://play.example.com"]
[auth]
"""
HMAC = 'provider = "hmac"\nsecret_file = "secret"\n'
PHONE = Developer(host="10.1.2.3", origins=("http://10.1.2.3:8080",))


def loaded(folder: Path, auth: str, developer: Developer | None = None) -> ClusterConfig:
    file = folder / "cluster.toml"
    file.write_text(TOML + auth)
    return load_cluster(file, environ={}, flags=Overrides(state_dir=folder, developer=developer))


def gateways(config: ClusterConfig) -> list[str]:
    return [str(endpoint) for node in config.nodes for endpoint in node.gateways]


def test_without_an_address_only_this_machine_can_connect(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("0123456789abcdef0123456789abcdef")
    config = loaded(tmp_path, HMAC, Developer())
    assert gateways(config) == ["127.0.0.1:9000", "127.0.0.1:9001"]
    assert config.local.open_login and config.auth.provider == "hmac"
    assert not loaded(tmp_path, HMAC).local.open_login


def test_the_public_address_is_added_to_the_loopback_address(tmp_path: Path) -> None:
    config = loaded(tmp_path, 'provider = "anonymous"\nallow_anonymous = true\n', PHONE)
    assert gateways(config) == ["127.0.0.1:9000", "10.1.2.3:9000", "0.0.0.0:9001"]
    config = loaded(tmp_path, HMAC, Developer(host="0.0.0.0"))
    assert gateways(config) == ["0.0.0.0:9000", "0.0.0.0:9001"]


def test_only_dev_can_add_lag(tmp_path: Path) -> None:
    assert loaded(tmp_path, HMAC, Developer(lag_ms=100)).local.lag_ms == 100
    (tmp_path / "local.toml").write_text("lag_ms = 100\n")
    with pytest.raises(Exception, match="lag_ms"):
        loaded(tmp_path, 'provider = "anonymous"\nallow_anonymous = true\n')


def test_a_developer_needs_no_key(tmp_path: Path) -> None:
    assert loaded(tmp_path, HMAC, Developer()).auth.provider == "anonymous"
    with pytest.raises(Exception, match="secret cannot be read"):
        loaded(tmp_path, HMAC)


def test_gateways_accept_the_page_for_phones_and_no_other(tmp_path: Path) -> None:
    pages = Pages(loaded(tmp_path, HMAC, PHONE).gateway.allowed_origins)
    assert pages.include("http://10.1.2.3:8080", ["10.1.2.3:9000"])
    assert not pages.include("http://evil.example", ["10.1.2.3:9000"])
    assert Pages().include("http://10.1.2.3:8080", ["10.1.2.3:9000"]), "without allowed_origins, too"


def test_the_page_needs_a_port_only_if_it_exists_and_no_gateway_has_that_port(tmp_path: Path) -> None:
    def extra_endpoint(port: int) -> Endpoint | None:
        return extra_page_endpoint(loaded(tmp_path, HMAC, Developer(page=Endpoint("127.0.0.1", port))))

    assert extra_endpoint(8080) is None
    (tmp_path / "web").mkdir()
    assert extra_endpoint(8080) == Endpoint("127.0.0.1", 8080)
    assert extra_endpoint(9001) is None


def test_a_game_without_a_page_needs_no_port(tmp_path: Path) -> None:
    game = ClusterConfig(file=tmp_path / "cluster.toml", gateway=GatewayConfig(files=tmp_path / "dist"))
    assert extra_page_endpoint(for_developer(game, Developer(page=Endpoint("127.0.0.1", 8080)))) is None


@pytest.mark.linux("only there do gateways share a port")
@pytest.mark.parametrize("first_host", ["127.0.0.1", "0.0.0.0"])
def test_games_that_start_together_cannot_share_the_pages_port(tmp_path: Path, first_host: str) -> None:
    (tmp_path / "web").mkdir()
    page = page_endpoint("127.0.0.1", 0)
    first = loaded(tmp_path, HMAC, Developer(page=replace(page, host=first_host)))
    second = loaded(tmp_path, HMAC, Developer(page=page))
    second = replace(second, nodes=(replace(second.nodes[0], gateways=()),))
    with reserve_page(first), pytest.raises(ClusterError, match=r"another .*dev"), reserve_page(second):
        pass
    with reserve_page(second):
        pass


def test_one_error_lists_the_taken_ports_of_the_page_and_the_gateways(tmp_path: Path) -> None:
    (tmp_path / "web").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as page, socket.create_server(("127.0.0.1", 0)) as gateway:
        config = loaded(tmp_path, HMAC, Developer(page=Endpoint(*page.getsockname())))
        node = replace(config.nodes[0], gateways=(Endpoint(*gateway.getsockname()),))
        with pytest.raises(
            ClusterError, match=r"(?s)a gateway .*the page .*change --port, and `gateways` in"
        ):
            refuse_taken_endpoints(replace(config, nodes=(node,)))


def test_port_0_is_replaced_before_the_gateways_start() -> None:
    assert page_endpoint("127.0.0.1", 0).port > 0
    assert page_endpoint("127.0.0.1", 8080).port == 8080


def test_an_ipv6_address_is_shown_as_browsers_need_it() -> None:
    assert page_origins(Endpoint("::1", 8080)) == ["http://[::1]:8080"]
