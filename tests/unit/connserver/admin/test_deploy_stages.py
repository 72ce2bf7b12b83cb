"""What a server does after a change of its address, and after an update has failed or was abandoned."""

from __future__ import annotations

import io
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from connserver.admin.deploy.cluster_settings import with_hosts
from connserver.admin.deploy.layout import AddressOrder
from connserver.admin.deploy.server import addresses, convergence, steps
from connserver.admin.deploy.server.convergence import PendingChange
from connserver.cluster.admin_api.status import Alert
from connserver.cluster.states import PLUGINS_UNLOADABLE
from connserver.config import ClusterConfig, Locations, NodeConfig, load_cluster
from connserver.config.active_settings import InForce, NodeSettings, store_settings
from connserver.config.shared import shared_text
from connserver.supervisor.interface.settings import begin_with
from tests.support.admin import VirtualClock
from tests.support.status import cluster_status, group_status, process_status

pytestmark = pytest.mark.linux("servers run Linux")


def test_a_machine_restarts_with_the_new_addresses_of_all_nodes(tmp_path, monkeypatch):
    monkeypatch.setenv("CS_STATE_DIR", str(tmp_path))
    monkeypatch.setenv("CS_NODE", "n1")
    file = tmp_path / "cluster.toml"
    nodes = "".join(
        f'[[nodes]]\nname = "n{n}"\nhost = "127.0.7.{n}"\ngateways = ["127.0.7.{n}:1"]\n' for n in "123"
    )
    file.write_text(
        f'[cluster]\nname = "vale"\ninsecure_network = true\n[storage]\ndsn = "dbname=unused"\n{nodes}'
    )
    config = load_cluster(file)
    active = InForce(4, shared_text(config))
    store_settings(Locations(config).node_dir("n1"), NodeSettings(active, active.text))
    order = AddressOrder(with_hosts(active, {"n1": "127.0.7.21", "n3": "127.0.7.23"}), has_moved=True)
    monkeypatch.setattr("sys.stdin", Mock(buffer=io.BytesIO(msgspec.json.encode(order))))
    monkeypatch.setattr(addresses, "stop_service", Mock())
    monkeypatch.setattr(addresses, "await_start", Mock())
    addresses.adopt_addresses(Mock(path=tmp_path))
    written = addresses.await_start.call_args.args[0]
    for each in (written, begin_with(written, Locations(written))):
        assert [node.host for node in each.nodes] == ["127.0.7.21", "127.0.7.2", "127.0.7.23"]


@pytest.mark.parametrize("code", ["", PLUGINS_UNLOADABLE])
def test_a_rescue_restarts_a_machine_that_cannot_load_the_plugins_but_not_a_slow_one(monkeypatch, code):
    status = cluster_status(
        groups=[group_status(0)],
        processes=[process_status("w-n1-0", state="starting", reason="loading", reason_code=code)],
        alerts=[Alert("", "critical", "", "", "plugin-unloadable")],
    )
    admin = nullcontext(Mock(clock=VirtualClock()))
    results = {
        "is_service_running": True,
        "is_served": True,
        "try_status": status,
        "Admin": admin,
        "Locations": None,
    }
    for name, result in results.items():
        monkeypatch.setattr(steps, name, Mock(return_value=result))
    machine = Mock(_config=ClusterConfig(nodes=(NodeConfig(name="n1"),)))
    machine._works = lambda: steps.ThisMachine._works(machine)
    steps.ThisMachine.rescue(machine)
    assert machine.perform.called == bool(code)


def test_an_observation_tells_updated_plugins_from_outdated_and_unchanged_ones(tmp_path, monkeypatch):
    running = [
        SimpleNamespace(name="updated", group=0, digest="new"),
        SimpleNamespace(name="outdated", group=0, digest="old"),
        SimpleNamespace(name="unchanged", group=0, digest="same"),
    ]
    pending = [
        PendingChange("reload", "outdated", tmp_path, [0]),
        PendingChange("attach", "added", tmp_path, [0]),
    ]
    monkeypatch.setattr(steps, "load_for_other_host", Mock())
    monkeypatch.setattr(steps, "read_plugins", Mock(return_value=(running, [0])))
    monkeypatch.setattr(steps, "plugin_changes", Mock(return_value=pending))
    machine = Mock(_game=Mock(staged=tmp_path), before=Mock(digests={"old", "same"}))

    observation = steps.ThisMachine.observe(machine)

    assert observation.is_serving
    assert observation.new_plugins == ["updated"]
    assert observation.old_plugins == ["outdated"]


@pytest.mark.parametrize(("digest", "actions"), [("wanted", ["rollback"]), ("other", ["rollback", "reload"])])
def test_a_rollback_that_only_ends_an_open_change_is_followed_by_a_reload(
    tmp_path, monkeypatch, digest, actions
):
    results = {
        "load_cluster": None,
        "Locations": None,
        "withdraw_if_unstarted": None,
        "Admin": nullcontext(),
        "read_plugins": ([], [0]),
        "plugin_changes": [convergence.PendingChange("rollback", "game", tmp_path, [0])],
        "running_plugins": [SimpleNamespace(name="game", digest=digest)],
        "folder_digest": "wanted",
    }
    for name, result in results.items():
        monkeypatch.setattr(convergence, name, Mock(return_value=result))
    commands = Mock(directory=tmp_path)
    convergence.converge_plugins(commands, allow_deletion=False, allow_harm=False)
    assert [call.args[1] for call in commands.run.call_args_list] == actions
