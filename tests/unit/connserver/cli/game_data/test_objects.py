"""`cs-cluster object`: what people and scripts see of a deletion and of a search."""

from contextlib import nullcontext
from typing import Any

import pytest
from click.testing import CliRunner, Result

from connserver.admin import objects as operations
from connserver.cli import output
from connserver.cli.game_data import objects
from connserver.protocol.ids import format_oid, named_id
from tests.support.admin import FakeAdmin, stamped_routes

OID = "00fe800000000001"


class Cluster(FakeAdmin):
    """A cluster with one object."""

    def __init__(self) -> None:
        super().__init__()
        self.kind, self.oid = "lamp", OID
        self.is_deleted = False

    def answer(self, command: str, arguments: dict[str, Any]) -> object:
        if command == "routes":
            return stamped_routes()
        if command == "object.get":
            return {"oid": self.oid, "kind": self.kind, "schema": 1, "name": "ann b", "fields": {"gold": 5}}
        if command == "object.list":
            page = int(arguments.get("after") or "0", 16) + 1
            rows = [self.answer("object.get", {})] if page == 3 else []
            return {"objects": rows, "next": format_oid(page)}
        self.is_deleted = True
        return {}


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    fake = Cluster()
    monkeypatch.setattr(objects, "admin", lambda context: nullcontext(fake))
    monkeypatch.setattr(output, "at_terminal", lambda: True)
    return fake


def delete(*flags: str) -> Result:
    return CliRunner().invoke(objects.delete_command, [OID, *flags])


def test_a_person_sees_the_deleted_object(cluster: Cluster) -> None:
    done = delete()
    assert '"gold": 5' in done.output and f"Deleted the lamp object {OID}." in done.output
    assert "user delete" not in done.output
    assert cluster.audited == [("object.delete", {"oid": OID}, "")]
    assert cluster.is_deleted


def test_deleting_a_user_points_to_the_erasure(cluster: Cluster) -> None:
    cluster.kind, cluster.oid = "player", format_oid(named_id("user", "ann b"))
    assert "`cs-cluster user delete 'ann b' --force`" in delete().stderr.replace('"', "'")
    assert cluster.is_deleted


@pytest.mark.parametrize("redirected", [None, output])
def test_scripts_get_json(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, redirected: Any) -> None:
    if redirected:
        monkeypatch.setattr(redirected, "at_terminal", lambda: False)
    done = delete() if redirected else delete("--json")
    assert done.output == "{}\n" and cluster.is_deleted


def test_a_long_search_goes_on_until_it_has_a_match(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "PAGE_TIMEOUT_S", -1.0)
    done = CliRunner().invoke(objects.list_command, ["--search", "ann"])
    assert OID in done.output and f"searched yet; continue with --after {format_oid(3)}" in done.output
