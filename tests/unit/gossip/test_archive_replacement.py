"""All nodes agree on the database that replaces a lost one."""

from __future__ import annotations

from tests.unit.gossip.mesh import serving


def databases(mesh):
    return [host.disk.archive.current.dsn for host in mesh.hosts.values()]


def test_a_node_that_was_down_follows_and_an_old_replacement_does_not_return():
    mesh = serving(groups=1)
    mesh.result("n1", "storage.replace", dsn="host=z")
    mesh.run(2)
    mesh.kill("n1")
    mesh.result("n2", "storage.replace", dsn="host=b password=hush")
    mesh.run(2)
    assert databases(mesh) == ["host=z", *["host=b password=hush"] * 2]
    mesh.start("n1")
    mesh.run(3)
    assert {*databases(mesh)} == {"host=b password=hush"}
    assert "hush" not in str([mesh.result("n1", "status", verbose=True), mesh.hosts["n2"].notes])


def test_of_two_replacements_at_once_one_wins_everywhere():
    mesh = serving(groups=1)
    mesh.cuts = {("n1", "n3"), ("n3", "n1"), ("n2", "n3"), ("n3", "n2")}
    mesh.result("n1", "storage.replace", dsn="host=a")
    mesh.result("n3", "storage.replace", dsn="host=b")
    mesh.cuts.clear()
    mesh.run(5)
    assert {*databases(mesh)} in ({"host=a"}, {"host=b"})
