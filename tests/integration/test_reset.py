"""`cs-cluster reset` starts a new world, with the embedded PostgreSQL and with an external one."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.cluster import ROOT, Cluster, new_cluster
from tests.support.shared import give_database

pytestmark = pytest.mark.integration


def roles(cluster: Cluster) -> object:
    return cluster.ask("user", "role", "alice")["roles"]


@pytest.mark.parametrize("is_external", [False, True], ids=["embedded", "external"])
def test_reset_starts_a_new_world(is_external: bool, request: pytest.FixtureRequest) -> None:
    storage = ""
    if is_external:
        storage = f"[storage]\ndsn = {json.dumps(request.getfixturevalue('postgres'))}\n"
    plugins = [ROOT / "plugins" / "world"]
    with new_cluster(nodes=1, groups=1, plugins=plugins, more=storage, database=not is_external) as cluster:
        if is_external:
            assert not cluster.ask("reset")["deleted"], "there is nothing to delete yet"
        cluster.up()
        assert cluster.cli("user", "role", "alice", "--add", "smith").returncode == 0
        cluster.ask("object", "put", "new", '{"zone": "z0", "name": "lamp"}', "--kind", "thing")
        refused = cluster.cli("reset", "--yes")
        assert refused.returncode == 1 and "stop it with `" in refused.stderr
        assert roles(cluster) == ["smith"]
        cluster.down()
        refused = cluster.cli("reset")
        assert refused.returncode == 1 and "Confirm with --yes" in refused.stderr
        assert re.search(r"The game data has [12] objects? and 0 rows of change history", refused.stderr)
        assert ("and PostgreSQL (" in refused.stderr) is is_external
        done = cluster.cli("reset", "--yes")
        assert (done.returncode, done.stdout) == (0, "The game data of test is deleted.\n"), done.stderr
        assert list((cluster.folder / "state").iterdir()) == []
        if not is_external:
            give_database(cluster.folder / "state" / "test" / "storage")
        cluster.up()
        assert roles(cluster) == []
