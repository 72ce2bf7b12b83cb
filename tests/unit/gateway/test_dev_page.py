"""The address of `cs-cluster dev`: its files, its port, and who may read the overlay's notes."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from connserver import system
from connserver.config import ClusterConfig, Endpoint, GatewayConfig, Locations
from connserver.config.developer import Developer, for_developer
from connserver.config.schema import LocalConfig
from connserver.runtime.overlay_files import OverlayFiles
from connserver.runtime.web_files import GATEWAYS
from gateway.overlay.service import CHECK_INTERVAL_S, MAX_WAIT_S, NOTES_PATH, OVERLAY_SCRIPT
from gateway.server import STOPPING
from gateway.shared_port import SharedPort
from tests.support.gateway_http import Server
from tests.support.ports import free_ports


@pytest.fixture
def config(tmp_path: Path) -> ClusterConfig:
    (tmp_path / "web").mkdir()
    (tmp_path / "web" / "index.html").write_text("<p>a game")
    game = ClusterConfig(
        file=tmp_path / "cluster.toml",
        gateway=GatewayConfig(allowed_origins=("*",), fallback_page="index.html", proxy_protocol=True),
        local=LocalConfig(state_dir=tmp_path / "state"),
    )
    return for_developer(game, Developer(page=Endpoint("127.0.0.1", 8080)))


@pytest.mark.parametrize(("is_built", "served"), [(True, "dist"), (False, "web")])
def test_the_page_is_the_configured_build_if_there_is_one(
    tmp_path: Path, is_built: bool, served: str
) -> None:
    (tmp_path / "web").mkdir()
    if is_built:
        (tmp_path / "dist").mkdir()
    game = ClusterConfig(file=tmp_path / "cluster.toml", gateway=GatewayConfig(files=tmp_path / "dist"))
    config = for_developer(game, Developer(page=Endpoint("127.0.0.1", 8080)))
    assert config.local.page_files == tmp_path / served


@pytest.fixture
def files(config: ClusterConfig) -> OverlayFiles:
    files = OverlayFiles(Locations(config).cluster_dir)
    files.write_notes('["secret"]')
    return files


def test_pages_and_deep_links_have_the_overlay(config: ClusterConfig) -> None:
    server = Server(config)
    server.send("GET", "/")
    page = server.answer()[2]
    assert page.startswith(b"<p>a game") and page.endswith(OVERLAY_SCRIPT)
    server.send("GET", "/room/K7")
    server.wait(lambda: server.asked)
    server.reply(status=1, error="unknown_method")
    assert server.answer()[2] == page


def test_only_a_direct_page_gets_the_other_gateways(config: ClusterConfig) -> None:
    server = Server(config)
    server.send("GET", GATEWAYS, Host="localhost:8080")
    assert b'window.GATEWAYS = ["127.0.0.1:9000"' in server.answer()[2]
    server.send("GET", GATEWAYS, Host="localhost:8080", X_Forwarded_Host="tunnel.example")
    assert b"9000" not in server.answer()[2]


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize("headers", [{}, {"Authorization": "Bearer"}, {"Authorization": "Bearer wrong"}])
def test_notes_need_the_key(
    config: ClusterConfig, files: OverlayFiles, headers: dict[str, str], has_key: bool
) -> None:
    if has_key:
        assert files.ensure_key() == files.ensure_key()
    server = Server(config)
    server.send("GET", NOTES_PATH, Host="localhost:8080", **headers)
    status, _, body = server.answer()
    assert status == 403 and b"secret" not in body


def test_notes_are_not_served_outside_dev(config: ClusterConfig, files: OverlayFiles) -> None:
    local = LocalConfig(state_dir=config.local.state_dir)
    server = Server(replace(config, local=local, gateway=GatewayConfig(files=config.local.page_files)))
    server.send("GET", NOTES_PATH, Authorization=f"Bearer {files.ensure_key()}")
    server.wait(lambda: server.asked or server.wire.written)
    assert not server.wire.written


@pytest.mark.parametrize(("event", "status"), [("change", 200), ("timeout", 304), ("stop", 304)])
def test_a_request_for_known_notes_waits(
    config: ClusterConfig, files: OverlayFiles, event: str, status: int
) -> None:
    server = Server(config)
    key = f"Bearer {files.ensure_key()}"
    server.send("GET", NOTES_PATH, Authorization=key, Origin="https://other.example")
    _, headers, body = server.answer()
    assert body == b'["secret"]'
    assert "access-control-allow-origin" not in headers
    server.send("GET", NOTES_PATH, Authorization=key, If_None_Match=headers["etag"])
    assert not server.wire.written
    if event == "change":
        files.write_notes("[]")
    elif event == "stop":
        server.client.leave(STOPPING, at_once=False)
    server.clock.now += MAX_WAIT_S if event == "timeout" else CHECK_INTERVAL_S
    server.turn()
    assert server.wire.written.startswith(b"HTTP/1.1 %d" % status)


@pytest.mark.parametrize("can_share", sorted({False, system.CAN_SHARE_PORTS}))
def test_the_port_outlasts_a_gateway(
    config: ClusterConfig, can_share: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "CAN_SHARE_PORTS", can_share)
    (port,) = free_ports(1)
    config = config.with_setting("local.page_listen", f"127.0.0.1:{port}")

    async def lose_first_gateway() -> None:
        first, second = SharedPort(config), SharedPort(config)
        await first._open(asyncio.Protocol)
        await second._open(asyncio.Protocol)
        assert not second.problem
        first._close()
        if not can_share:
            await second._open(asyncio.Protocol)
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.close()
        second._close()

    asyncio.run(lose_first_gateway())
