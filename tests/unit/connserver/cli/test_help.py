"""`cs-cluster --help` shows a new user little, and still names every command."""

from __future__ import annotations

from click.testing import CliRunner

from connserver.cli import COMMANDS, group


def test_help_describes_a_few_commands_and_names_the_rest_once() -> None:
    text = CliRunner().invoke(group, "--help", terminal_width=78).output
    first, more, options = (section.splitlines() for section in text.split("\n\n")[-3:])
    assert [first[0], more[0], options[0]] == ["Start with these:", "More commands:", "Options:"]
    described = [line.split()[0] for line in first[1:]]
    named = [name for line in more[1:] for name in line.rpartition("  ")[2].split()]
    assert described[:2] == ["new", "dev"]
    assert len(described) <= 12
    assert len(more) <= 9
    assert sorted(described + named) == sorted(COMMANDS)
