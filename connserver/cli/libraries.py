"""`cs-cluster install`: installs the libraries that a game declares."""

from __future__ import annotations

from pathlib import Path

import click

from connserver.cli.output import echo, json_option, print_json
from connserver.errors import ClusterError
lazy from connserver.admin.host.libraries import install_libraries


@click.command("install")
@click.argument("paths", nargs=-1, type=click.Path(exists=True, path_type=Path))
@click.option("--quiet", is_flag=True, help="Print nothing if no library is missing.")
@json_option
@click.pass_context
def install_command(context: click.Context, paths: tuple[Path, ...], quiet: bool, as_json: bool) -> None:
    """Install the game's Python libraries on this machine, next to ConnServer.

    They are listed in requirements.txt, or else in pyproject.toml, next to cluster.toml or in a plugin's
    directory. Each of the PATHS is a cluster.toml or a directory. Running workers keep the versions that they
    have imported until `cs-cluster upgrade` restarts them.

    \b
    Examples:
      cs-cluster install
      cs-cluster install /etc/gems/cluster.toml
    """
    default = Path(context.find_root().obj["cluster"] or ".")
    if not paths and not default.parent.exists():  # `node join` writes the file itself last
        raise ClusterError(f"{default} does not exist; pass the game's directory as an argument")
    files = install_libraries(paths or [default], lambda text: echo(text, err=True))
    if as_json:
        print_json({"installed_from": list(map(str, files))})
    elif files:
        echo("The game's libraries are installed.")
    elif not quiet:
        echo("No library that requirements.txt or pyproject.toml lists is missing.")
