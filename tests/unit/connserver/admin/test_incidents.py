"""The incidents of all machines form one list."""

from __future__ import annotations

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.admin.client import error_of
from connserver.admin.incidents import get_incident, list_incidents
from connserver.cluster.admin_api.incidents import ReadIncidents
from connserver.cluster.admin_api.status import GetStatus, ListRoutes
from connserver.cluster.messages import AdminReply
from connserver.errors import ClusterError
from connserver.telemetry.lines import logfmt
from gossip.admin.incidents import IncidentReader
from partition.testing import TestWorld


class Machines:
    """An operator's connection on n1. n2 and n3 share a machine, n4 is dead, and n5 is not upgraded."""

    def __init__(self, folder: Path) -> None:
        self.clock = time  # the searches run on real threads
        local = self._write(folder / "a", "n1", [1, 4])
        self.locations = SimpleNamespace(log_dir=local, log_file=local.joinpath, gossip_endpoint=str)
        remote = self._write(folder / "b", "n2", [2, 3, 5])
        self._readers = {node: IncidentReader(lambda: remote) for node in ("n2", "n3")}

    def _write(self, folder: Path, node: str, seconds: list[int]) -> Path:
        folder.mkdir()
        line = 'time=2026-12-22T14:05:0{0}.000Z event=plugin.incident incident={1}-{0} traceback="in {1}"\n'
        (folder / f"w-{node}-0.log").write_text("".join(line.format(second, node) for second in seconds))
        return folder

    def call(self, request: object) -> object:
        nodes = [f"n{number}" for number in range(1, 6)]
        if isinstance(request, ListRoutes):
            return SimpleNamespace(routes=[SimpleNamespace(group=0, replicas=nodes)])
        if isinstance(request, GetStatus):
            states = dict.fromkeys(nodes, "alive") | {"n4": "dead"}
            return SimpleNamespace(nodes=[SimpleNamespace(name=name, state=states[name]) for name in nodes])
        assert isinstance(request, ReadIncidents)
        if request.node == "n5":
            raise error_of(AdminReply(1, None, "no reply"))
        return self._readers[request.node].read(request, time.monotonic())


@pytest.fixture
def admin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr("connserver.admin.incidents.listens", lambda endpoint: endpoint == "n1")
    return Machines(tmp_path)


def test_the_newest_incidents_of_all_machines_are_listed_once(admin: Any) -> None:
    listed = list_incidents.function(admin, 4)
    assert [each.incident for each in listed.incidents] == ["n2-5", "n1-4", "n2-3", "n2-2"]
    assert listed.missing == ["n4 is dead", "n5: no reply"]


def test_the_list_names_the_exception_however_long_its_message_is(admin: Any) -> None:
    plugin = Plugin("game", "1.0")

    @plugin.method("game.fail")
    def fail(ctx: Context, me: Object) -> None:
        raise ValueError("bad\n" + "x" * 50_000) from KeyError("cause")

    world = TestWorld([plugin])
    world.login("ann").call("game.fail")
    (traceback,) = world.incidents.values()
    fields = {"event": "plugin.incident", "incident": "n1-9", "traceback": traceback}
    (admin.locations.log_dir / "w-n1-1.log").write_text(logfmt({"time": "2027-01-01T00:00:00.000Z"}, fields))
    assert [each.exception for each in list_incidents.function(admin, 2).incidents] == ["ValueError: bad", ""]


def test_a_traceback_is_fetched_from_its_machine(admin: Any) -> None:
    for node, incident in (("n1", "n1-4"), ("n2", "n2-3")):
        fields = get_incident.function(admin, incident)
        assert (fields["process"], fields["traceback"]) == (f"w-{node}-0", f"in {node}")
    with pytest.raises(ClusterError, match=r"not every other machine was searched \(n4 is dead"):
        get_incident.function(admin, "n4-1")
