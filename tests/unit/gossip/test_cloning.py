"""A clone of a mesh behaves like the original, and is independent of it."""

from __future__ import annotations

from typing import Any

from tests.simulation.cloning import built_once, clone, without_clones
from tests.unit.gossip.mesh import Mesh, serving


def fail_over(mesh: Mesh) -> list[Any]:
    """Kill a primary, and return what the other nodes have stored, sent and reported."""
    mesh.submit("n1", 0, b"a")
    mesh.kill("n1")
    mesh.run(0.5)
    hosts = [mesh.hosts["n2"], mesh.hosts["n3"]]
    return [(mesh.result(host.name, "status"), host.disk, host.inbox, host.routes) for host in hosts]


def test_a_clone_continues_like_the_original() -> None:
    with without_clones():
        original = serving(groups=1)
    first, second = clone(original), clone(original)
    assert fail_over(first) == fail_over(original) == fail_over(second)


def test_patched_code_neither_uses_nor_changes_the_shared_start() -> None:
    version = 1
    start = built_once(lambda: [version])
    with without_clones():
        assert start() == [1]
    version = 2
    start().append(0)
    version = 3
    assert start() == [2]
    with without_clones():
        assert start() == [3]
