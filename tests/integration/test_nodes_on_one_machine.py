"""A node that is added to a running one-machine cluster is like those that were started with it."""

import pytest

from tests.support.cluster import new_cluster, wait_for
from tests.support.ports import free_port

pytestmark = pytest.mark.integration


def test_an_added_node_follows_later_changes_and_can_be_removed() -> None:
    with new_cluster(nodes=1, groups=1) as cluster:
        cluster.up()
        wait_for("a call to succeed", cluster.serves)
        # In the file first, because the default gateway port may belong to another test.
        node = f'\n[[nodes]]\nname = "n2"\ngateways = ["127.0.0.1:{free_port()}"]\n'
        cluster.file.write_text(cluster.file.read_text() + node)
        add = ("node", "add", "n2", "127.0.0.1", "--yes")
        for words in (add, add):
            done = cluster.cli(*words)
            assert done.returncode == 0, done.stderr
        cluster.file.write_text(
            cluster.file.read_text().replace("[rooms]\n", "[rooms]\nidle_s = 9_999_999\n")
        )
        assert cluster.ask("apply", "--yes")["restarted"] == ["n1", "n2"]
        done = cluster.cli("node", "remove", "n2", "--yes")
        assert done.returncode == 0, done.stderr
        wait_for("n2 to stop", lambda: not any("n2" in name for name in cluster.named()))
        assert cluster.ask("apply", "--yes")["restarted"] == []
