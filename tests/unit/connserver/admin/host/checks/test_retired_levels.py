"""Nothing joins or upgrades a cluster that runs at a retired feature level, but its stopped data starts."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest

from connserver.admin.deploy.server import facts
from connserver.admin.host import supervision, upgrade
from connserver.admin.host.checks.retired_levels import no_way_back, refuse_retired_peers
from connserver.cluster.codec import encode
from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.cluster.messages import Configuration, Heartbeat
from connserver.cluster.messages.nodes import GOSSIP_TOPIC
from connserver.config import ClusterConfig, Endpoint, LocalConfig, Locations, NodeConfig, SecretFiles
from connserver.config.serialization import to_text
from connserver.errors import ClusterError
from connserver.protocol.records import replace
from connserver.runtime import joining, level_probe
from connserver.supervisor.node_settings import write_settings
from connserver.transport import sockets
from connserver.transport.security import Keyring
from gossip.interface import NodeFolder
from tests.support.admin import FakeAdmin
from tests.support.ports import free_ports
from tests.support.status import cluster_status

RETIRED = OLDEST - 1
BOTH_WAYS = "upgrade --finish` with .* `cs-cluster down` on all machines"


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ClusterConfig:
    """The configuration of n1, whose other spelling of the host makes it a separate machine."""
    monkeypatch.setattr(level_probe, "TIMEOUT_S", 60.0)
    secret = tmp_path / "cluster.secret"
    secret.touch(0o600)
    secret.write_text("s" * 43)
    hosts = {"n1": "localhost", "n2": "127.0.0.1", "n3": "127.0.0.1"}
    ports = free_ports(len(hosts))
    nodes = tuple(NodeConfig(name=name, host=host, gossip_port=ports.pop()) for name, host in hosts.items())
    local = LocalConfig(node="n1", state_dir=tmp_path, secrets=SecretFiles(cluster_secret_file=secret))
    return ClusterConfig(nodes=nodes, local=local)


def store_level(config: ClusterConfig, level: int) -> None:
    with closing(NodeFolder(Locations(config).node_dir("n1"))) as folder:
        folder.keep_level(level)


@contextmanager
def running(config: ClusterConfig, node: str, **fields: Any) -> Iterator[None]:
    """Publish a node's heartbeats, by default at a retired level."""
    usual = Heartbeat(config.cluster.name, node, 1, 1, False, "digest", "placement", [], [], level=RETIRED)
    frames = [GOSSIP_TOPIC, b"handshake", encode(replace(usual, **fields))]
    assert config.cluster_secret_file
    context = sockets.context(Keyring(config.cluster_secret_file))
    publisher = sockets.publisher(context)
    sockets.bind(publisher, Locations(config).publish_endpoint(node))
    stopped = threading.Event()

    def publish() -> None:
        while not stopped.wait(0.01):
            sockets.send(publisher, frames)

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
        publisher.close()
        context.term()


def contents(folder: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in folder.iterdir()}


@pytest.mark.parametrize("has_data", [True, False])
def test_a_single_restarted_node_is_refused_with_its_folder_unchanged(
    config: ClusterConfig, has_data: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervision, "refuse_taken_endpoints", lambda config: pytest.fail("it starts"))
    if has_data:
        store_level(config, RETIRED)
    folder = Locations(config).node_dir("n1")
    before = contents(folder)
    with running(config, "n3"), pytest.raises(ClusterError, match=BOTH_WAYS):
        supervision.run_supervisor(config, supervision.Reporter())
    assert contents(folder) == before


def test_after_a_full_stop_a_node_starts_with_a_warning(config: ClusterConfig) -> None:
    assert no_way_back(config) == ""
    store_level(config, RETIRED)
    refuse_retired_peers(config)
    assert "restore a backup" in no_way_back(config)


def test_a_node_that_has_missed_the_finish_starts(config: ClusterConfig) -> None:
    store_level(config, RETIRED)
    with running(config, "n2"), running(config, "n3", level=OLDEST):
        refuse_retired_peers(config)


@pytest.mark.parametrize("level", [OLDEST, KNOWN])
def test_a_node_with_a_supported_level_ignores_a_straggler(config: ClusterConfig, level: int) -> None:
    store_level(config, level)
    with running(config, "n2"):
        refuse_retired_peers(config)
    assert no_way_back(config) == ""


@pytest.mark.parametrize("fields", [{"placement": ""}, {"leaving": True}, {"cluster": "another"}], ids=str)
def test_only_running_members_tell_the_level(config: ClusterConfig, fields: dict[str, Any]) -> None:
    with running(config, "n2", **fields):
        refuse_retired_peers(config)


def test_a_gateway_joins_only_at_a_supported_level(
    config: ClusterConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = Configuration("n2", to_text(config), {})
    monkeypatch.setattr(sockets, "watched_dealer", lambda *_: (None, MagicMock()))
    monkeypatch.setattr(joining, "_exchange", lambda *_: answer)

    def join(node: str) -> Configuration:
        address = Endpoint("127.0.0.1", config.node(node).gossip_port)
        return joining.request_configuration(address, config.local.secrets)

    with running(config, "n2"), pytest.raises(ClusterError, match=BOTH_WAYS):
        join("n2")
    with running(config, "n3", level=OLDEST):
        assert join("n3") == answer


@pytest.mark.parametrize("finish", [False, True])
def test_upgrade_is_refused(config: ClusterConfig, finish: bool) -> None:
    admin = FakeAdmin(config)
    admin.answer = lambda command, arguments: cluster_status(level=RETIRED)
    write_settings(admin.locations.cluster_dir, {"n1": config})
    with pytest.raises(ClusterError, match=BOTH_WAYS):
        upgrade.plan_upgrade(admin, finish=finish)


def test_deploy_is_refused_until_the_game_is_stopped(
    config: ClusterConfig, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    store_level(config, RETIRED)
    monkeypatch.setattr(facts, "load_cluster", lambda file: config)
    monkeypatch.setattr(facts, "is_service_running", lambda game: True)
    with pytest.raises(ClusterError, match=BOTH_WAYS):
        facts.find_facts(MagicMock(), MagicMock())

    monkeypatch.setattr(facts, "is_service_running", lambda game: False)
    monkeypatch.setattr(facts, "rehearse_game", MagicMock())
    monkeypatch.setattr(facts, "_with_findings", MagicMock())
    facts.find_facts(MagicMock(), MagicMock())
    assert "restore a backup" in capsys.readouterr().out
