"""Every game gets the safe defaults unless its cluster.toml turns them off, also across an upgrade."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest

from connserver.admin.backup.settings import settings_text
from connserver.admin.host.changed_defaults import check_changed_defaults
from connserver.admin.host.settings import plan_change
from connserver.cluster.admin_api.topology import ActiveSettings
from connserver.config import ClusterConfig, Locations, Overrides, load_cluster
from connserver.config.developer import Developer
from connserver.config.schema import OPT_OUTS, settings_of
from connserver.config.serialization import from_text, to_text
from connserver.config.shared import shared_text, with_shared
from connserver.errors import ClusterError, ConfigError
from connserver.supervisor.node_settings import begin_with

OFF = (
    'replication.durability = "Process"\nbackup.every_hours = 0\n'
    "auth.jwt_roles_expire = false\nrooms.open = true\n"
)
ON = (
    'replication.durability = "power"\nbackup.every_hours = 24\n'
    "auth.jwt_roles_expire = true\nrooms.open = false\n"
)
MACHINES = 'cluster.insecure_network = true\nstorage.dsn = "host=db"\n' + "".join(
    f'[[nodes]]\nname = "n{number}"\nhost = "127.0.0.{number}"\n' for number in (1, 2, 3)
)
NODES = '"nodes": [{"gateways": ["127.0.0.1:9000"], "name": "n1"}]'
JWT = 'auth.provider = "jwt"\n'
JWKS = JWT + 'auth.jwks = "https://id.example/keys"\n'
SECRET = 'auth.secret_file = "keys"\n'
HMAC = 'auth.provider = "hmac"\n' + SECRET
ISSUER = 'auth.jwt_issuer = "https://id.example"\n'


def load(folder: Path, text: str = "", **flags) -> ClusterConfig:
    (folder / "cluster.toml").write_text(text)
    (folder / "keys").write_text("k" * 32)
    overrides = Overrides(state_dir=folder / "state", **flags)
    return load_cluster(folder / "cluster.toml", environ={}, flags=overrides)


def values(config: ClusterConfig) -> tuple:
    auth = config.auth
    return config.replication.durability, config.backup.every_hours, auth.jwt_roles_expire, config.rooms.open


def under_0_9_0(config: ClusterConfig) -> ClusterConfig:
    """Return what a supervisor of 0.9.0 records for this file on three machines."""
    for key, value in OPT_OUTS.items():
        if key not in config.local.explicit:
            config = config.with_setting(key, value)
    known = tuple(key for key in config.local.opt_outs if key.startswith(("replication.", "backup.")))
    return replace(config, local=replace(config.local, opt_outs=known, has_all_opt_outs=False, explicit=()))


@pytest.mark.parametrize("nodes", ["", MACHINES])
@pytest.mark.parametrize(
    ("text", "expected"),
    [("", ("power", 24, True, None)), (OFF, ("process", 0, False, True)), (ON, ("power", 24, True, False))],
)
def test_commands_processes_and_backups_agree_on_the_values(tmp_path, text, nodes, expected):
    config = load(tmp_path, text + nodes)
    assert values(config) == expected
    assert from_text(to_text(begin_with(config, Locations(config)))) == config
    assert values(load(tmp_path, settings_text(config))) == expected


def test_dev_takes_no_backups(tmp_path):
    assert load(tmp_path, ON, developer=Developer()).backup.every_hours == 0


def test_the_shared_settings_and_their_hash_are_those_of_0_9_0(tmp_path):
    assert shared_text(load(tmp_path)) == shared_text(load(tmp_path, OFF)) == f"{{{NODES}}}"
    assert shared_text(load(tmp_path, ON)) == (
        f'{{"auth": {{"jwt_roles_expire": true}}, "backup": {{"every_hours": 24}}, {NODES}, '
        '"replication": {"durability": "power"}, "rooms": {"open": false}}'
    )
    # A joined gateway restarts for as long as it computes another hash than its node.
    assert settings_of(load(tmp_path, ON).section_digests) == "f9150ed114c951293d954b543b944326"
    assert settings_of(load(tmp_path, OFF).section_digests) == "a4f4000f45af3d458419de75052ba6a1"


def test_a_shared_value_outranks_the_opt_out_of_a_stale_file(tmp_path):
    shared = shared_text(load(tmp_path, ON))
    active = with_shared(load(tmp_path, OFF), shared)
    assert values(active) == ("power", 24, True, False)
    assert shared_text(active) == shared


@pytest.mark.parametrize("text", ["", OFF, ON, HMAC, HMAC + 'auth.jwt_audience = ""'])
def test_an_unchanged_file_is_no_edit_for_a_supervisor_of_0_9_0(tmp_path, text):
    config = load(tmp_path, text)
    active = ActiveSettings(number=1, digest="", text=shared_text(config), former="", nodes={})
    change = plan_change(config, {"n1": under_0_9_0(config)}, active)
    assert (change.differences, change.locally_changed) == ([], [])


@pytest.mark.parametrize(
    "keys",
    [
        JWKS,
        JWT + 'auth.jwks = "keys"\n',
        JWT + 'auth.secret_file = "keys"\nauth.jwt_algorithms = ["RS256"]\n',
    ],
)
def test_public_keys_need_an_audience(tmp_path, keys):
    with pytest.raises(ConfigError, match="set jwt_audience"):
        load(tmp_path, keys + ISSUER)
    for audience in ("game", "*", ""):
        load(tmp_path, f"{keys}{ISSUER}auth.jwt_audience = {json.dumps(audience)}")


def test_an_empty_audience_reaches_the_gateways_and_is_no_shared_setting(tmp_path):
    unset = load(tmp_path, HMAC)
    empty = load(tmp_path, HMAC + 'auth.jwt_audience = ""')
    assert (shared_text(empty), empty.section_digests) == (shared_text(unset), unset.section_digests)
    for config, audience in ((unset, None), (empty, "")):
        assert from_text(to_text(with_shared(config, shared_text(config)))).auth.jwt_audience == audience


def test_a_provider_without_an_audience_needs_an_issuer(tmp_path):
    with pytest.raises(ConfigError, match="set jwt_issuer"):
        load(tmp_path, JWKS + 'auth.jwt_audience = "*"')


def test_an_upgrade_names_the_defaults_that_change(tmp_path):
    def notes(text: str) -> str:
        config = load(tmp_path, JWT + SECRET + 'auth.jwt_audience = "game"\n' + text)
        return " ".join(check_changed_defaults(under_0_9_0(config), config, has_plugins=False))

    assert all(key in notes("") for key in ("durability", "every_hours", "jwt_roles_expire"))
    assert notes(ON) == notes(OFF) == ""


@pytest.mark.parametrize(
    ("text", "found", "edit"),
    [
        ("", {"has_plugins": True}, "rooms.open = true"),
        ("", {"has_plugins": True}, "rooms.open = false"),
        (JWKS + ISSUER + 'auth.jwt_audience = "*"', {"has_plugins": False}, 'auth.jwt_audience = ""'),
        (HMAC, {"has_plugins": False}, 'auth.jwt_audience = ""'),
        (JWT + SECRET, {"has_plugins": False}, 'auth.jwt_audience = ""'),
        (ON, {"has_plugins": True, "has_login_handler": True}, 'auth.provider = "plugin"'),
    ],
)
def test_an_upgrade_stops_with_the_edit_if_players_could_be_kept_out(tmp_path, text, found, edit):
    config = load(tmp_path, text)
    running = under_0_9_0(config)
    with pytest.raises(ClusterError, match=edit.partition(".")[2]):
        check_changed_defaults(running, config, **found)
    key, value = edit.split(" = ")
    check_changed_defaults(running, config.with_setting(key, json.loads(value)), **found)
    assert check_changed_defaults(config, config, **found) == [], "this release runs already"
