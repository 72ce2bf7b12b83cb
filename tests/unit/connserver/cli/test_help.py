"""`cs-cluster --help` shows a new user little, and still names every command."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from connserver.admin.deploy.ssh import ConnectionLost
from connserver.cli import COMMANDS, group, main
from connserver.cli.vocabulary import WAYS_BACK


def test_help_describes_a_few_commands_and_names_the_rest_once() -> None:
    text = CliRunner().invoke(group, "--help", terminal_width=78).output
    first, back, more, options = (section.splitlines() for section in text.split("\n\n")[-4:])
    assert [first[0], more[0], options[0]] == ["Start with these:", "More commands:", "Options:"]
    described = [line.split()[0] for line in first[1:]]
    named = [name for line in more[1:] for name in line.rpartition("  ")[2].split()]
    assert described[:2] == ["new", "dev"]
    assert len(described) <= 12
    assert len(more) <= 9
    assert [line.split("  ")[1] for line in back[1:]] == ["plugin rollback", "undo", "restore"]
    assert sorted([*described, *named, "undo", "restore"]) == sorted(COMMANDS)


@pytest.fixture
def refusal(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cluster.toml").write_text('[cluster]\nname = "vale"\n')

    def run(line: str, status: int = 2) -> str:
        with pytest.raises(SystemExit) as ended:
            main(["--state-dir", "state", *line.split()])
        assert ended.value.code == status
        return capsys.readouterr().err

    return run


@pytest.mark.parametrize(
    "line",
    [
        "rollback",
        "revert",
        "rewind 1h",
        "backup restore game.backup",
        "backup restore --at 1h",
        "undo --since 1h",
        "undo ann",
        "recover",
        "recover game.backup",
        "recover --at 1h",
        "reset --at 1h",
        "plugin rollback",
        "plugin rollback vale --at 1h",
        "plugin revert",
        "user restore ann",
        "deploy --rollback",
        "restore ann",
        "restore --user ann",
    ],
)
def test_a_wrong_guess_shows_the_three_verbs(line, refusal) -> None:
    assert WAYS_BACK in refusal(line)


@pytest.mark.parametrize("line", ["stats", "restore --at soon"])
def test_other_mistakes_do_not(line, refusal) -> None:
    assert WAYS_BACK not in refusal(line)


def test_reset_warns_before_it_advises_to_stop_the_game(refusal, monkeypatch) -> None:
    monkeypatch.setattr("connserver.admin.host.reset.is_running", lambda config: True)
    assert WAYS_BACK in refusal("reset", status=1)


def test_restore_without_a_reachable_game_says_what_else_to_do(refusal, monkeypatch, tmp_path) -> None:
    def fail(server):
        raise ConnectionLost("the connection has failed")

    monkeypatch.setattr("connserver.admin.deploy.ssh.Server._log_in", fail)
    monkeypatch.setattr("connserver.config.service_unit.SYSTEM_UNITS", tmp_path)
    assert WAYS_BACK in refusal("restore ann --at 1h", status=1)
    assert "To replace a lost server" in refusal("restore root@a.invalid --at 1h", status=1)
    (tmp_path / "cluster.toml").unlink()
    assert "up --from BACKUP" in refusal("restore --from saved", status=1)
    assert "up --from BACKUP" in refusal("restore")
