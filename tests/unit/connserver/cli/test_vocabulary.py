"""The commands share one vocabulary, and the spellings that it has replaced keep working."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from connserver.cli import group, main
from connserver.cli.host import backup
from tests.support.cluster import ROOT

ALIASES = {
    "call list": "parked list",
    "call retry": "parked retry",
    "call abandon": "parked remove",
    "files status": "files show",
    "object get": "object show",
    "plugin release": "plugin unquarantine",
    "purchase dismiss": "purchase remove",
    "room who": "room show",
    "routes": "group list",
    "user dismiss": "user remove-reports",
}
FORMER_COMMANDS = [*ALIASES, "dump", "plugin check"]
HAD_PRINT = ["apply", "deploy", "service install", "undo", "upgrade"]

SYNONYMS = {
    "list or show": "get who status info view describe inspect ls print",
    "delete or remove": "abandon dismiss drop discard erase destroy purge forget rm",
    "--dry-run": "check --print --check --plan --preview --simulate",
    "--yes": "--confirm --no-confirm --no-input --assume-yes",
    "--from": "restore load import --restore --backup",
}


def walk(command: click.Command = group, path: str = "") -> Iterator[tuple[str, click.Command]]:
    """Yield the commands that the help lists."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if not (child := command.get_command(context, name)).hidden:
                yield from walk(child, f"{path} {name}".strip())


def find(path: str) -> click.Command:
    command = group
    for name in path.split():
        command = command.get_command(click.Context(command), name)
    return command


def flags(command: click.Command) -> set[str]:
    options = [each for each in command.params if isinstance(each, click.Option) and not each.hidden]
    return {flag for option in options for flag in option.opts}


def completions(words: list[str], start: str = "") -> list[str]:
    return [item.value for item in ShellComplete(group, {}, "cs-cluster", "").get_completions(words, start)]


def test_no_subcommand_or_flag_is_a_synonym_of_a_shared_word() -> None:
    faults = [
        f"{path}: use {word} instead of {synonym}"
        for path, command in walk()
        for word, synonyms in SYNONYMS.items()
        for synonym in {*path.split()[1:], *flags(command)} & set(synonyms.split())
    ]
    assert not faults


def test_only_objects_and_users_are_deleted() -> None:
    assert [path for path, _ in walk() if "delete" in path] == ["object delete", "user delete"]


def test_consent_has_three_flags() -> None:
    used = {
        flag for _, command in walk() for flag in flags(command) if re.match("--(yes|allow|accept)", flag)
    }
    assert used == {"--yes", "--allow-harm", "--allow-deletion"}


@pytest.mark.parametrize(("former", "current"), ALIASES.items())
def test_a_former_name_runs_the_same_function_with_the_same_options(former: str, current: str) -> None:
    listed = dict(walk())[current]
    assert (find(former).callback, find(former).params) == (listed.callback, listed.params)


@pytest.mark.parametrize("former", FORMER_COMMANDS)
def test_a_former_command_is_accepted_but_not_offered(former: str) -> None:
    assert CliRunner().invoke(group, f"{former} --help").exit_code == 0
    *parents, name = ["call"] if former.startswith("call ") else former.split()
    offered = completions(parents)
    assert offered and name not in offered
    assert f"\n  {name}  " not in CliRunner().invoke(group, [*parents, "--help"]).output


@pytest.mark.parametrize("path", HAD_PRINT)
def test_print_is_a_hidden_alias_of_dry_run(path: str) -> None:
    command, required = find(path), ["root@host"] if path == "deploy" else []
    for words in ([], ["--print"], ["--dry-run"], ["--print", "--dry-run"]):
        assert command.make_context(path, [*required, *words]).params["dry_run"] is bool(words)
    for offered in (completions(path.split(), "--"), command.get_help(click.Context(command))):
        assert "--dry-run" in offered and "--print" not in offered


def test_dump_writes_a_backup(monkeypatch: pytest.MonkeyPatch) -> None:
    written = []
    monkeypatch.setattr(backup, "_back_up", lambda context, file, as_json: written.append(file))
    assert CliRunner().invoke(group, "dump game.dump").exit_code == 0
    assert written == ["game.dump"]


def test_no_message_or_help_recommends_a_former_name() -> None:
    former = re.compile(rf"cs-cluster ({'|'.join(ALIASES)}|plugin check)\b")
    packages = ("connserver", "gateway", "gossip", "partition")
    files: list[Path] = [file for package in packages for file in (ROOT / package).rglob("*.py")]
    assert not [file for file in files if former.search(file.read_text(encoding="utf-8"))]


@pytest.mark.parametrize(
    ("typo", "name", "is_suggested"),
    [
        ("plugin chek", "check", False),
        ("apply --prin", "--print", False),
        ("apply --dryrun", "--dry-run", True),
    ],
)
def test_typos_suggest_only_current_spellings(typo, name, is_suggested, capsys):
    with pytest.raises(SystemExit):
        main(typo.split())
    assert (name in capsys.readouterr().err) == is_suggested
