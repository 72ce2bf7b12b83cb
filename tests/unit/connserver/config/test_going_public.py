"""The settings `[https]` and `[backup]`."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.admin.host.checks.production_settings import setting_faults
from connserver.config import ClusterConfig, Overrides, load_cluster
from connserver.config.developer import Developer
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ConfigError

PUBLIC = 'auth.allow_anonymous = true\nhttps.domain = "play.example.com"\nbackup.every_hours = 24\n'


def load(folder: Path, text: str, developer: Developer | None = None) -> ClusterConfig:
    (folder / "cluster.toml").write_text(text)
    flags = Overrides(state_dir=folder / "state", developer=developer)
    return load_cluster(folder / "cluster.toml", environ={}, flags=flags)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        *(
            (PUBLIC.replace("play.example.com", domain), "one domain name in lower case")
            for domain in (
                "https://a.example",
                "a.example:443",
                "*.a.example",
                "203.0.113.7",
                "localhost",
                "../a.bc",
            )
        ),
        ('https.domain = "play.example.com"', "anyone can log in"),
        (f'{PUBLIC}[[nodes]]\nname = "n1"\ngateways = ["0.0.0.0:443"]', "another port of its own"),
        (f'{PUBLIC}[[nodes]]\nname = "n1"', "nothing could serve"),
        (f'{PUBLIC}https.acme_url = "http://127.0.0.1/dir"', "https address"),
        ('backup = {copy_to = "offsite:game", every_hours = 0}', "no backups to copy"),
        (f'{PUBLIC}backup.copy_to = "my-bucket/game"', "a remote of rclone"),
        (f'{PUBLIC}backup.copy_to = ":s3,secret_access_key=x:game"', "this value is not a remote"),
        (f'{PUBLIC}backup.copy_to = "sftp://ann:secret@a.example/"', "this value is not a remote"),
        (f'{PUBLIC}backup.at = "24:00"', "a time in UTC"),
    ],
)
def test_mistakes_are_named(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        load(tmp_path, text)


def test_a_domain_satisfies_the_production_check_and_dev_ignores_it(tmp_path):
    assert [fault.where for fault in setting_faults(load(tmp_path, PUBLIC))] == [("auth", "provider")]
    config = load(tmp_path, PUBLIC, Developer())
    assert (config.https.domain, config.backup.every_hours) == ("", 0)


def test_a_machines_own_domain_is_not_shared_with_the_others(tmp_path):
    shared = shared_text(load(tmp_path, PUBLIC))
    (tmp_path / "local.toml").write_text('domain = ""')
    config = load(tmp_path, PUBLIC)
    assert shared_text(config) == shared and not with_shared(config, shared).obtains_certificate
