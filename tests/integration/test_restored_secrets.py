"""A restore names the plugin secrets that this machine cannot decrypt."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from connserver.admin.backup.loading import warn_of_unreadable_secrets
from connserver.admin.cluster_secret import create_secret_file
from connserver.config import load_cluster
from connserver.plugin.secret_cipher import encrypt
from connserver.protocol.records import pack_record
from partition.features.administration.plugin_secrets import EncryptedSecret, StoredSecrets

pytestmark = pytest.mark.integration


def test_a_restore_without_the_key_explains_the_remedy(
    postgres: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.toml").write_text('[cluster]\nname = "x"\n[[nodes]]\nname = "n1"\n')
    config, original = load_cluster(tmp_path / "cluster.toml"), tmp_path / "original"
    create_secret_file(original, ["x" * 40])
    stored = StoredSecrets({"PAY_SECRET": EncryptedSecret(encrypt(original, "PAY_SECRET", "sesame"), 0.0)})
    with psycopg.connect(postgres) as connection:
        connection.execute("CREATE TABLE objects (kind text, data bytea)")
        connection.execute("INSERT INTO objects VALUES (%s, %s)", (stored.KIND, pack_record(stored)))
    warn_of_unreadable_secrets(config, postgres, print)
    assert "`cs-cluster secret set PAY_SECRET` again" in capsys.readouterr().out
    original.rename(tmp_path / "cluster.secret")
    warn_of_unreadable_secrets(config, postgres, print)
    assert not capsys.readouterr().out
