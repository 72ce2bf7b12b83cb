"""The unused log of a split's new group restarts after the archive, unless that has a successor's entries."""

from __future__ import annotations

import pytest

from connserver.protocol.ids import SPLIT_ERA, split_base_op
from gossip.consensus.recovery import RECONFIGURED_ERAS
from tests.unit.gossip.model_worker import ModelWorker
from tests.unit.gossip.operations_mesh import NODES, OperationsMesh, idle_mesh

BASE = split_base_op(1)


@pytest.fixture
def mesh() -> OperationsMesh:
    """The log of group 1 is open and empty, and its workers are loading."""
    mesh = idle_mesh()
    mesh.reserved = [0, 32_768]
    mesh.until(lambda: mesh.firsts)
    return mesh


def load(mesh: OperationsMesh, name: str, op: int) -> ModelWorker:
    worker = mesh.worker(name, 1)
    worker.applied = op
    mesh.local(name, worker.identity, worker.load())
    return worker


def eras(mesh: OperationsMesh) -> set[int]:
    return {mesh.hosts[name].log.host.replicas[1].era for name in NODES}


def primary(mesh: OperationsMesh) -> str:
    (name,) = (name for name in NODES if mesh.hosts[name].log.host.replicas[1].leads)
    return name


@pytest.mark.parametrize("first", NODES)
@pytest.mark.parametrize("pause_s", [0.0, 0.3])
def test_the_log_continues_an_archive_that_has_outlived_all_disks(
    mesh: OperationsMesh, first: str, pause_s: float
) -> None:
    load(mesh, first, BASE + 9)
    mesh.run(pause_s)
    for name in NODES:
        if name != first:
            load(mesh, name, BASE + 9)
    mesh.run(2.0)
    assert eras(mesh) == {SPLIT_ERA + 1}
    assert mesh.hosts[primary(mesh)].log.host.replicas[1].log.base == BASE + 9


def test_a_replaced_primary_does_not_discard_its_successors_entries(mesh: OperationsMesh) -> None:
    former = primary(mesh)
    others = [name for name in NODES if name != former]
    mesh.cuts = {pair for name in others for pair in ((former, name), (name, former))}
    workers = {name: load(mesh, name, BASE) for name in others}
    mesh.run(3.0)
    (successor,) = (name for name, worker in workers.items() if worker.grant)
    mesh.submit(successor, 1, b"archived", b"acknowledged")
    mesh.run(0.1)

    late = load(mesh, former, BASE + 1)
    mesh.run(0.1)
    mesh.cuts = set()
    mesh.run(2.0)
    assert eras(mesh) == {SPLIT_ERA}
    assert late.entries == {BASE + 2: b"acknowledged"}


def test_a_worker_with_entries_of_an_ended_era_begins_no_era(mesh: OperationsMesh) -> None:
    name = primary(mesh)
    assert not mesh.hosts[name].log.begin_era(1, BASE, (SPLIT_ERA, 0), mesh.now)
    mesh.run(0.5)
    outdated = load(mesh, primary(mesh), BASE + 9)
    mesh.run(0.5)
    assert eras(mesh) == {SPLIT_ERA + 1}
    assert outdated.ended


@pytest.mark.parametrize("era", [SPLIT_ERA + 1, RECONFIGURED_ERAS + 7])
def test_a_restores_late_start_does_not_discard_what_the_primarys_start_has_committed(
    mesh: OperationsMesh, era: int
) -> None:
    first = primary(mesh)
    late, other = (name for name in NODES if name != first)
    mesh.cuts = {pair for name in (first, other) for pair in ((late, name), (name, late))}
    for name in (late, first):
        assert not mesh.hosts[name].log.begin_era(1, BASE + 9, (era - 1, 0), mesh.now)
    mesh.run(2.0)
    begun = mesh.hosts[first].log.host.replicas[1].era
    mesh.cuts = set()
    mesh.run(2.0)
    assert eras(mesh) == {begun}


def test_a_start_whose_node_was_cut_off_is_completed_on_its_return(mesh: OperationsMesh) -> None:
    away = next(name for name in NODES if name != primary(mesh))
    others = [name for name in NODES if name != away]
    mesh.cuts = {(name, away) for name in others}
    assert not mesh.hosts[away].log.begin_era(1, BASE + 9, (SPLIT_ERA, 0), mesh.now)
    mesh.run(2.0)
    assert eras(mesh) == {SPLIT_ERA + 1}
    mesh.cuts = set()
    mesh.run(3.0)
    assert {mesh.hosts[name].log.host.replicas[1].log.base for name in NODES} == {BASE + 9}
