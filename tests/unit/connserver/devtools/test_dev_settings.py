"""What `dev` changes in a configuration, and nothing else does: logins, and who reaches the gateways."""

from __future__ import annotations

import urllib.error
import urllib.request
from pathlib import Path

import pytest

from connserver.config import ClusterConfig, Endpoint, Overrides, load_cluster
from connserver.config.developer import Developer
from connserver.devtools.pages import PageServer, page_urls
from connserver.devtools.plugin_output import PageNotes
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


def test_a_page_gets_only_gateways_that_its_browser_can_reach(tmp_path: Path) -> None:
    endpoints = [Endpoint.parse(text) for text in ("127.0.0.1:9000", "10.1.2.3:9000", "0.0.0.0:9001")]
    pages = PageServer(tmp_path, "0.0.0.0", 0, PageNotes(), endpoints)
    try:
        assert pages.gateways_for("10.1.2.3") == ["10.1.2.3:9000", "10.1.2.3:9001"]
        assert pages.gateways_for("localhost") == ["127.0.0.1:9000", "10.1.2.3:9000", "localhost:9001"]
        script = f"{pages.urls[0]}.connserver/gateways.js"
        for host, is_served in (
            ("10.1.2.3:8080", True),
            ("localhost", True),
            ("evil.example", False),
            ("[", False),
        ):
            request = urllib.request.Request(script, headers={"Host": host})
            try:
                assert b"GATEWAYS" in urllib.request.urlopen(request, timeout=15).read() and is_served
            except urllib.error.HTTPError as error:
                assert error.code == 421 and not is_served
    finally:
        pages.close()


def test_an_ipv6_address_is_shown_as_browsers_need_it() -> None:
    assert page_urls("::1", 8080) == ["http://[::1]:8080/"]
