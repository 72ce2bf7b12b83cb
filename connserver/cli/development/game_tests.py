"""`cs-cluster test`: runs a game's tests with the Python that ConnServer is installed in."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from connserver import system


@click.command("test", context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="[PYTEST_ARGUMENTS]...")
def test_command(arguments: tuple[str, ...]) -> None:
    """Run the tests of the game in this directory with pytest.

    It is `python -m pytest` in the environment that ConnServer is installed in, which pipx and `uv tool` do
    not put on the PATH. Tests that use TestWorld need no running cluster. If they pass, the plugins of
    cluster.toml are loaded as a cluster would load them.

    \b
    Examples:
      cs-cluster test
      cs-cluster test -k trade -x
    """
    here = Path.cwd()
    if not arguments and here.name in ("plugin", "web") and (here.parent / "pytest.ini").exists():
        os.chdir(here.parent)  # the tests are beside these directories
    # The first resolves a plugin's absolute imports, even if a test imports nothing but the plugin.
    plugins = ["-p", "connserver.testing", "-p", "connserver.devtools.load_check"]
    system.continue_as([sys.executable, "-m", "pytest", *plugins, *arguments])
