"""The plan of `deploy` names access checks that fall through, before its question."""

import pytest

from connserver.cli.deploy import _print_open_checks
from connserver.config import load_cluster
from connserver.devtools.scaffold import Game, scaffold

pytestmark = pytest.mark.slow


def test_only_an_open_check_is_printed(tmp_path, capsys):
    scaffold(Game(name="game", gateway_port=9000), tmp_path / "game", "plain")
    config = load_cluster(tmp_path / "game/cluster.toml")
    _print_open_checks(config)
    assert capsys.readouterr().out == ""
    with (tmp_path / "game/plugin/main.py").open("a") as source:
        source.write(
            "@plugin.admit\ndef admit(ctx, user: str):\n    if user == 'ann':\n        return True\n"
        )
    _print_open_checks(config)
    assert "admit returns True in some cases" in capsys.readouterr().out
