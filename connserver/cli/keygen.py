"""`cs-cluster keygen`: creates and rotates the secret with which the machines of a cluster connect."""

from __future__ import annotations

from pathlib import Path

import click

from connserver.admin.cluster_secret import finish_rotation, generate_secret, start_rotation
from connserver.cli.output import echo, json_option, print_json
from connserver.config import Overrides, find_secret_file
from connserver.config.load import host_cluster_dir
from connserver.util.accounts import owner_of


@click.command("keygen")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option("--rotate", is_flag=True, help="Start a rotation: add a new secret and keep the old one.")
@click.option("--finish", is_flag=True, help="Finish a rotation: remove the old secret.")
@json_option
@click.pass_context
def keygen_command(
    context: click.Context, file: str | None, rotate: bool, finish: bool, as_json: bool
) -> None:
    """Create or rotate the secret of a cluster that spans several machines.

    The secret encrypts the connections between machines. It is written to cluster.secret, next to
    cluster.toml; copy that file to every machine.

    To rotate the secret without downtime, run with --rotate, copy the file, and restart the machines one at a
    time. Then run with --finish and copy the file again.

    \b
    Examples:
      cs-cluster keygen
      cs-cluster keygen --rotate
      cs-cluster keygen --finish
    """
    if rotate and finish:
        raise click.UsageError(
            "--rotate starts a rotation and --finish completes it; specify only one of them"
        )
    options = context.find_root().obj
    cluster_file = Path(file or options["cluster"])
    flags = Overrides(state_dir=Path(options["state_dir"]) if options.get("state_dir") else None)
    cluster_dir = host_cluster_dir(cluster_file, flags)
    path = find_secret_file(cluster_file, cluster_dir=cluster_dir)
    if rotate:
        secret_file = start_rotation(path)
        steps = (
            "Copy it to all machines. Then restart them one at a time, and run `cs-cluster keygen --finish`."
        )
    elif finish:
        secret_file = finish_rotation(path)
        steps = "Copy it to all machines."
    else:
        secret_file = generate_secret(path, owner_of(cluster_dir))
        steps = "Copy it to all machines, beside cluster.toml, and start each with `cs-cluster up`."
    if as_json:
        print_json(secret_file)
    else:
        echo(f"{path} has {'only the new secret' if finish else 'a new secret'}. {steps}")
