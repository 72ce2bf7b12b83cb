"""Only the machines of a cluster reach its embedded PostgreSQL, and only the generation that they expect."""

import pytest
from psycopg.conninfo import make_conninfo

from connserver.errors import DatabaseUnreachable
from connserver.storage.connection import Bounds, connect
from connserver.storage.embedded import EmbeddedPostgres
from connserver.storage.lock import StateLock
from connserver.storage.network import Credentials
from connserver.util.files import replace_file
from tests.support.cluster import new_cluster, wait_for

pytestmark = pytest.mark.slow

OLD, NEW, RANK = "o" * 32, "n" * 32, (2, "n1")


def test_access_needs_the_secret_and_the_generation_and_survives_a_rotation(tmp_path):
    def is_admitted(*secrets, rank=RANK, **options):
        replace_file(tmp_path / "client.secret", "\n".join(secrets))
        own = Credentials(tmp_path, tmp_path / "client.secret", "game", rank).client_options(*address)
        try:
            connect(make_conninfo(server.dsn, **own | options), "test", Bounds()).close()
        except DatabaseUnreachable:
            return False
        return True

    def use_secrets(*secrets):
        replace_file(file, "\n".join(secrets))
        assert credentials.refresh()
        server.reload()

    with new_cluster(nodes=1, database=False) as place, StateLock(place.folder) as lock:
        server, address = EmbeddedPostgres(place.folder, lock=lock), place.gateways[0]
        replace_file(file := tmp_path / "server.secret", OLD)
        server.prepare()
        credentials = Credentials(server.sockets, file, "game", RANK)
        server.settings |= credentials.server_settings(*address)
        server.start()
        try:
            assert is_admitted(OLD)
            assert not is_admitted(OLD, rank=(1, "n1")) and not is_admitted(OLD, rank=(2, "n2"))
            assert not is_admitted(OLD, sslmode="disable") and not is_admitted(OLD, sslcertmode="disable")
            assert not is_admitted(NEW, OLD)

            use_secrets(NEW, OLD)
            wait_for("the new secret", lambda: is_admitted(NEW, OLD))
            assert is_admitted(OLD) and not is_admitted(NEW)
            use_secrets(NEW)
            wait_for("the end of the rotation", lambda: is_admitted(NEW))
            assert not is_admitted(OLD, NEW)
        finally:
            server.stop()
