"""The number of partition groups when cluster.toml does not set it."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.config import load_cluster
from gossip.placement.node_folder import NodeFolder
from gossip.placement.placement import compute

NODES = "".join(f'[[nodes]]\nname = "n{number}"\nhost = "{{}}"\n' for number in (1, 2, 3))
ONE_MACHINE = NODES.format(*["127.0.0.1"] * 3)
SEVERAL = (
    "[cluster]\ninsecure_network = true\n"
    + NODES.format("10.0.0.1", "10.0.0.2", "10.0.0.3")
    + '[storage]\ndsn = "host=db"\n'
)


def groups(folder: Path, text: str) -> int:
    (folder / "cluster.toml").write_text(text)
    environ = {"CS_STATE_DIR": str(folder / "state")}
    return load_cluster(folder / "cluster.toml", environ=environ).cluster.partition_groups


def started_with(folder: Path, number: int) -> None:
    """Store a placement like a node that was started with so many groups."""
    path = folder / "state" / "demo" / "n2"
    path.mkdir(parents=True)
    node = NodeFolder(path)
    node.keep_placement(compute("demo", "0123456789abcdef", ["n1", "n2", "n3"], number))
    node.close()


@pytest.mark.parametrize(("text", "expected"), [(ONE_MACHINE, 1), (SEVERAL, 4)])
def test_a_new_cluster_has_one_group_on_one_machine(tmp_path: Path, text: str, expected: int) -> None:
    assert groups(tmp_path, text) == expected


def test_a_cluster_keeps_the_number_that_it_was_started_with(tmp_path: Path) -> None:
    started_with(tmp_path, 4)
    assert groups(tmp_path, ONE_MACHINE) == 4
    assert groups(tmp_path, "[cluster]\npartition_groups = 2\n" + ONE_MACHINE) == 2, "the file counts"


def test_a_single_node_keeps_its_group_count_when_it_gets_a_public_address(tmp_path: Path) -> None:
    alone = SEVERAL.replace(
        NODES.format("10.0.0.1", "10.0.0.2", "10.0.0.3"), '[[nodes]]\nname = "n2"\nhost = "10.0.0.2"\n'
    )
    assert groups(tmp_path, alone) == 4
    started_with(tmp_path, 1)
    assert groups(tmp_path, alone) == 1


def test_plugins_can_name_groups_without_the_setting(tmp_path: Path) -> None:
    (tmp_path / "plugin").mkdir()
    (tmp_path / "plugin" / "plugin.toml").write_text('name = "one"\n')
    assert groups(tmp_path, ONE_MACHINE + '[[plugins]]\npath = "plugin"\ngroups = [3]\n') == 4
