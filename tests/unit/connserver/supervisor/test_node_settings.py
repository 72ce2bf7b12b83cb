"""The settings that a host's nodes start with, and their restarts with new ones."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from connserver.admin.host.checks.stored_state import state_problem
from connserver.config import (
    ClusterConfig,
    LocalConfig,
    Locations,
    NodeConfig,
    Overrides,
    StorageConfig,
    load_cluster,
)
from connserver.config.active_settings import store_settings, stored_settings
from connserver.config.shared import shared_text
from connserver.errors import ClusterError
from connserver.supervisor.node_settings import (
    FILE,
    NodeConfigs,
    begin_with,
    read_refusal,
    read_settings,
    write_settings,
)

NODES = ("n1", "n2", "n3")


class Host:
    """A host that runs all nodes, or only `node`."""

    def __init__(
        self, folder: Path, node: str | None = None, hosts: tuple[str, ...] = ("127.0.0.1",) * 3
    ) -> None:
        nodes = tuple(NodeConfig(name=name, host=host) for name, host in zip(NODES, hosts, strict=True))
        self.old = ClusterConfig(nodes=nodes, local=LocalConfig(node=node, state_dir=folder))
        self.new = replace(self.old, rooms=replace(self.old.rooms, idle_s=7))
        self.locations = Locations(self.old)
        self.folder = self.locations.cluster_dir

    def bring_into_force(self, config: ClusterConfig, *nodes: str) -> None:
        """The gossip processes of these nodes have stored other settings."""
        for node in nodes:
            folder = self.locations.node_dir(node)
            known = stored_settings(folder)
            store_settings(folder, known.adopt(known.in_force.followed_by(shared_text(config))))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.fixture
def configs(host: Host) -> NodeConfigs:
    made = NodeConfigs(host.locations, begin_with(host.old, host.locations))
    made.write()
    return made


# --- the start ---------------------------------------------------------------------------------------------


def test_an_edited_file_applies_at_once_on_a_single_host(host: Host) -> None:
    for config, number in ((host.old, 1), (host.old, 1), (host.new, 2), (host.old, 3)):
        assert begin_with(config, host.locations) == config
        assert {stored_settings(host.locations.node_dir(name)).in_force.number for name in NODES} == {number}


def test_an_undo_survives_a_restart_with_an_unchanged_file(host: Host) -> None:
    begin_with(host.new, host.locations)
    host.bring_into_force(host.old, *NODES)
    assert begin_with(host.new, host.locations) == host.old


def test_one_of_several_machines_keeps_the_active_settings(tmp_path: Path) -> None:
    host = Host(tmp_path, "n2", ("10.0.0.1", "10.0.0.2", "10.0.0.3"))
    assert begin_with(host.new, host.locations) == host.new, "each uses its own file until they agree"
    host.bring_into_force(host.old, "n2")
    assert begin_with(host.new, host.locations) == host.old
    assert not stored_settings(host.locations.node_dir("n2")).is_edited, "the file is older"
    later = replace(host.new, rooms=replace(host.new.rooms, idle_s=9))
    assert begin_with(later, host.locations) == host.old
    assert stored_settings(host.locations.node_dir("n2")).is_edited


def test_a_machine_with_another_address_starts_with_its_file(tmp_path: Path) -> None:
    """It could not listen at the address in force, and the others may wait for it."""
    hosts = "10.0.0.1", "10.0.0.2", "10.0.0.3"
    former, moved = Host(tmp_path, "n2", hosts), Host(tmp_path, "n2", (hosts[0], "127.0.0.2", hosts[2]))
    former.bring_into_force(former.old, "n2")
    assert begin_with(moved.new, moved.locations) == moved.new
    elsewhere = Host(tmp_path, "n2", (hosts[0], "10.0.0.9", hosts[2]))
    assert begin_with(elsewhere.new, elsewhere.locations) == former.old, (
        "neither is an address of this machine"
    )


def test_a_wrong_address_in_the_active_settings_is_still_tried(tmp_path: Path) -> None:
    """So the node fails with it, says so, and uses the former settings."""
    hosts = "127.0.0.1", "10.0.0.2", "10.0.0.3"
    host, wrong = Host(tmp_path, "n1", hosts), Host(tmp_path, "n1", ("10.0.0.9", *hosts[1:]))
    configs = NodeConfigs(host.locations, begin_with(host.old, host.locations))
    host.bring_into_force(host.old, "n1")
    host.bring_into_force(wrong.old, "n1")
    assert configs.adopt_pending("n1") and configs.of("n1").node("n1").host == "10.0.0.9"
    assert configs.revert_failed("n1") and configs.of("n1").node("n1").host == "127.0.0.1"


def test_a_removed_node_does_not_start(tmp_path: Path) -> None:
    host = Host(tmp_path, "n3", ("10.0.0.1", "10.0.0.2", "10.0.0.3"))
    configs = NodeConfigs(host.locations, begin_with(host.old, host.locations))
    folder = host.locations.node_dir("n3")
    assert configs.removed() == ""
    store_settings(folder, replace(stored_settings(folder), is_removed=True))
    assert configs.removed().startswith("n3 was removed from the cluster")
    with pytest.raises(
        ClusterError, match=f"n3 was removed from the cluster.* move {re.escape(str(folder))} away"
    ):
        begin_with(host.old, host.locations)


def test_commands_know_the_node_of_a_machine_that_once_ran_three(tmp_path: Path) -> None:
    host = Host(tmp_path, "n1", ("10.0.0.1", "10.0.0.2", "10.0.0.3"))
    for name in NODES:
        (host.locations.node_dir(name) / "incarnation").touch()
    NodeConfigs(host.locations, host.old).write()
    text = "[cluster]\ninsecure_network = true\n[storage]\ndsn = 'host=db'\n"
    text += "".join(f'[[nodes]]\nname = "n{number}"\nhost = "10.0.0.{number}"\n' for number in (1, 2, 4))

    def load(text: str, **flags) -> ClusterConfig:
        return load_cluster(tmp_path / "c.toml", flags=Overrides(state_dir=tmp_path, **flags), text=text)

    assert not state_problem(load(text)).fault and load(text).local.node == "n1"
    assert load(text, node="n2").local.node == "n2" and load(text, recalls_node=False).local.node is None
    assert "cannot be renamed" in state_problem(load(text.replace("n1", "tokyo"))).fault


def test_a_damaged_settings_file_is_ignored(host: Host) -> None:
    begin_with(host.old, host.locations)
    for text in ("", "[]", '{"in_force": {}}', '{"in_force": {"number": 3, "text": "{}"}, "file": ""}'):
        for name in NODES:
            (host.locations.node_dir(name) / "settings").write_text(text)
        assert begin_with(host.new, host.locations) == host.new


def test_unknown_keys_from_a_later_release_are_ignored(host: Host) -> None:
    begin_with(host.new, host.locations)
    folder = host.locations.node_dir("n1")
    known, document = stored_settings(folder), json.loads((folder / "settings").read_text())
    document["further"] = document["in_force"]["further"] = 1
    (folder / "settings").write_text(json.dumps(document))
    assert stored_settings(folder) == known and known.in_force.number == 1


def test_dev_settings_are_not_stored(host: Host) -> None:
    open_login = replace(host.new, local=replace(host.new.local, open_login=True))
    assert begin_with(open_login, host.locations) == open_login
    assert stored_settings(host.locations.node_dir("n1")).in_force.number == 0


# --- the turn of a node ------------------------------------------------------------------------------------


def test_nodes_adopt_new_settings_one_by_one_and_the_host_last(host: Host, configs: NodeConfigs) -> None:
    host.bring_into_force(host.new, *NODES)
    for node in ("n2", "n1", "n3"):
        assert configs.host == host.old
        assert configs.adopt_pending(node) and configs.of(node) == host.new
        assert not configs.adopt_pending(node), "it runs with them already"
    assert configs.host == configs.planned == host.new
    assert read_settings(host.folder) == dict.fromkeys(NODES, host.new)


def test_commands_see_a_node_that_was_added_to_this_machine(host: Host, configs: NodeConfigs) -> None:
    grown = replace(host.old, nodes=(*host.old.nodes, NodeConfig(name="n4")))
    host.bring_into_force(grown, *NODES)
    assert all(configs.adopt_pending(node) for node in NODES)
    assert read_settings(host.folder) == dict.fromkeys((*NODES, "n4"), grown)


def test_commands_do_not_see_a_node_that_was_removed(host: Host, configs: NodeConfigs) -> None:
    shrunk = replace(host.old, nodes=host.old.nodes[:2])
    shrunk = replace(shrunk, gateway=replace(shrunk.gateway, tls_key_file=host.folder / "key"))
    write_settings(host.folder, dict.fromkeys(NODES, shrunk))
    assert configs.reload()
    host.bring_into_force(shrunk, "n1", "n2")
    assert configs.adopt_pending("n1") and configs.adopt_pending("n2")
    assert [*read_settings(host.folder)] == ["n1", "n2"] and not configs.outdated


def test_new_host_settings_wait_for_each_nodes_turn(host: Host, configs: NodeConfigs) -> None:
    debug = replace(host.old, local=replace(host.old.local, replaced=(("log.level", "info"),)))
    debug = replace(debug, log=replace(debug.log, level="debug"))
    write_settings(host.folder, dict.fromkeys(NODES, debug))
    assert configs.reload() and configs.outdated == NODES
    assert not configs.reload() and configs.of("n1") == host.old
    host.bring_into_force(host.new, "n1")
    assert configs.adopt_pending("n1") and configs.outdated == ("n2", "n3")
    assert (configs.of("n1").log.level, configs.of("n1").rooms.idle_s) == ("debug", 7)


def test_a_node_that_fails_to_start_reverts_to_the_previous_settings(
    host: Host, configs: NodeConfigs
) -> None:
    assert not configs.revert_failed("n1"), "it has run with these"
    host.bring_into_force(host.new, "n1", "n2")
    for node in ("n1", "n2"):
        assert configs.adopt_pending(node) and configs.of(node) == host.new
    configs.on_gossip_ready("n2")
    assert configs.revert_failed("n1") and configs.of("n1") == host.old
    assert not configs.revert_failed("n1") and not configs.revert_failed("n2")
    host.bring_into_force(host.new, "n1")
    assert configs.adopt_pending("n1") and configs.of("n1") == host.new, "another change"


def test_invalid_settings_files_change_nothing(host: Host, configs: NodeConfigs) -> None:
    file = host.folder / FILE
    written = json.loads(file.read_text())
    for text in ("", "[]", '{"version": 1}', json.dumps({**written, "nodes": {"n1": "{"}})):
        file.write_text(text)
        with pytest.raises(ClusterError):
            read_settings(host.folder)
        assert not configs.reload() and configs.outdated == ()
    other = replace(host.old, storage=replace(host.old.storage, dsn="host=other"))
    write_settings(host.folder, {"n1": other, "other": host.new})
    configs.reload()
    assert not configs.adopt_pending("n1") and configs.of("n1") == host.old, (
        "another database needs a full stop"
    )


def test_settings_files_of_other_releases(host: Host, configs: NodeConfigs) -> None:
    written = json.loads((host.folder / FILE).read_text())
    settings = json.loads(written["nodes"]["n1"])
    settings["rooms"]["further"] = settings["further"] = {"a": 1}
    del settings["rooms"]["idle_s"], settings["metrics"]
    written |= {"nodes": {"n1": json.dumps(settings)}, "version": "9.0", "level": 99, "further": 1}
    (host.folder / FILE).write_text(json.dumps(written))
    assert read_settings(host.folder) == {"n1": host.old} and not configs.reload()


def test_a_dsn_from_a_file_is_read_again_and_never_written(host: Host, tmp_path: Path) -> None:
    secret = tmp_path / "dsn"
    secret.write_text("host=db password=first")
    storage = StorageConfig(dsn="host=db password=first", dsn_file=secret)
    configs = NodeConfigs(host.locations, begin_with(replace(host.old, storage=storage), host.locations))
    configs.write()
    secret.write_text("host=db password=second")
    nodes = read_settings(host.folder)
    write_settings(host.folder, nodes)
    assert not configs.reload()
    write_settings(
        host.folder,
        nodes | {"n1": replace(nodes["n1"], gateway=replace(host.old.gateway, tls_key_file=secret))},
    )
    assert configs.reload() and configs.adopt_pending("n1")
    assert configs.of("n1").storage.dsn == "host=db password=second"
    written = [host.folder / FILE, *host.folder.glob("*/settings")]
    assert len(written) == 4 and not any("password" in file.read_text() for file in written)


def opened(host: Host) -> ClusterConfig:
    """The settings with which the first `node invite` has only n1 listen on the network."""
    secrets = replace(host.old.local.secrets, cluster_secret_file=host.folder / "cluster.secret")
    local = replace(host.old.local, node="n1", secrets=secrets)
    return replace(host.old, nodes=(NodeConfig(name="n1", host="10.0.0.1"),), local=local)


def test_a_node_whose_turn_comes_before_the_next_poll_gets_the_new_host_settings(
    host: Host, configs: NodeConfigs
) -> None:
    write_settings(host.folder, {**read_settings(host.folder), "n1": opened(host)})
    host.bring_into_force(opened(host), *NODES)
    assert configs.adopt_pending("n1")
    assert read_settings(host.folder) == {"n1": opened(host)}


def test_the_next_poll_reports_host_settings_that_another_turn_has_read(
    host: Host, configs: NodeConfigs
) -> None:
    write_settings(host.folder, {**read_settings(host.folder), "n1": opened(host)})
    assert not configs.adopt_pending("n2")
    assert configs.reload() and configs.outdated == ("n1",)


def test_a_node_never_leaves_the_loopback_address_without_a_secret(host: Host, configs: NodeConfigs) -> None:
    host.bring_into_force(opened(host), *NODES)
    assert not configs.adopt_pending("n1") and configs.of("n1") == host.old


def test_commands_learn_of_refused_settings_and_can_repeat_them(host: Host, configs: NodeConfigs) -> None:
    moved = dict.fromkeys(NODES, replace(host.old, storage=StorageConfig(dsn_file=host.folder / "dsn")))
    write_settings(host.folder, moved)
    assert not configs.reload() and "dsn cannot be read" in read_refusal(host.folder)
    assert read_settings(host.folder)["n1"].storage.dsn_file is None, "`storage move` would seem complete"
    (host.folder / "dsn").write_text("host=db")
    write_settings(host.folder, moved)
    assert configs.reload() and configs.adopt_pending("n1") and not read_refusal(host.folder)


def test_settings_that_a_full_disk_refused_are_written_later(host, configs, monkeypatch):
    def refuse(*arguments):
        raise OSError("No space left on device")

    with monkeypatch.context() as full:
        full.setattr("connserver.supervisor.node_settings.write_settings", refuse)
        configs.write()
    configs.reload()
    assert read_settings(host.folder).keys() == {*NODES}
