"""A staging cluster with production's name and database cannot harm production, whatever its operator
does.
"""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.support import alert_coverage
from tests.support.cluster import ROOT, Cluster, new_cluster, wait_for

pytestmark = pytest.mark.integration
WORLD = [ROOT / "plugins" / "world"]


def alert(cluster: Cluster) -> str:
    """What the cluster says about its archive."""

    def look() -> str:
        done = cluster.cli("status", "--json")
        if "a cluster with a different id" not in done.stdout:
            return ""
        alert_coverage.observe(json.loads(done.stdout))
        return done.stdout

    return wait_for("an alert about the archive", look, 30)


def objects(cluster: Cluster) -> list[Any]:
    rows = cluster.ask("object", "list", "--kind", "player")["objects"]
    assert isinstance(rows, list)
    return [row["oid"] for row in rows]


def test_production_survives_a_staging_cluster_with_its_database(postgres: str) -> None:
    settings = f'[storage]\ndsn = "{postgres}"\n'
    with (
        new_cluster(nodes=3, groups=1, plugins=WORLD, more=settings) as production,
        new_cluster(nodes=1, groups=1, plugins=WORLD, more=settings) as staging,
    ):
        production.up()
        created = production.ask("object", "put", "new", '{"gold": 5}', "--kind", "player")["oid"]

        staging.start()  # its state directory is empty
        assert "connected from a local socket" in alert(staging)
        refused = staging.cli("recover", "--all", "--yes")
        assert refused.returncode and "which is running" in refused.stderr
        assert objects(production) == [created]

        assert production.down() == 0
        taken = staging.cli("recover", "--all", "--yes")
        assert taken.returncode == 0, taken.stderr
        assert objects(staging) == [created], "which is how a dump is continued as a new cluster"

        production.up()
        assert "recover --all" in alert(production)
        assert objects(production) == [created], "from its own logs"

        assert staging.down() == 0
        again = production.cli("recover", "--all", "--from", "n1", "--yes")
        assert again.returncode == 0, again.stderr
        wait_for(
            "the archive",
            lambda: production.status()["storage"] == {"state": "ok", "lag_ops": 0, "node": ""},
            30,
        )
        wait_for("the end of the alert", lambda: not production.status()["alerts"], 30)
        assert production.down() == 0
