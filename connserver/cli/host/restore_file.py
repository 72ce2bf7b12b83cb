"""`cs-cluster restore FILE` with an empty database, where it neither asks nor starts the game."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from connserver.admin.operations import ignore
from connserver.admin.restore.archive_seed import has_empty_database, seed_archive
from connserver.admin.restore.new_game import has_game_data
from connserver.admin.restore.source import Selection
from connserver.cli.find import load
from connserver.cli.host.moments import can_ask
from connserver.cli.host.new_game import restore_new_game
from connserver.cli.output import ChangingText, echo, print_json
from connserver.config import ClusterConfig, node_of_this_machine
from connserver.errors import ClusterError, ConfigError


def load_if_empty(context: click.Context, file: Path, *, as_json: bool) -> bool:
    """Return False, and change nothing, if the database has game data."""
    config = None
    with suppress(ConfigError, ClusterError):  # the backup may supply what is missing
        # In an empty directory, a script means a new game there, and never this machine's service.
        config = load(context, None if can_ask() else context.find_root().obj["cluster"])
    fault = ""
    if config is None or not has_game_data(config):
        cluster_file = context.find_root().obj["cluster"]
        config, _ = restore_new_game(
            Path(cluster_file),
            partial(_host_config, context, cluster_file),
            Selection(str(file)),
            leave_out=(),
            check=ignore,
            dry_run=False,
            as_json=as_json,
        )
        next_step = "Start the game with `cs-cluster up`."
    elif has_empty_database(config):
        fault = seed_archive(config, file, ChangingText().show)
        next_step = "The nodes keep their logs. Start them all, then run `cs-cluster recover --all`."
    else:
        return False
    if as_json:
        print_json({"cluster": config.cluster.name, "file": str(file), "fault": fault})
        return True
    echo(f"{file} is loaded. {next_step}")
    if fault:
        echo(f"Before that, change {config.file}: {fault}.")
    return True


def _host_config(context: click.Context, cluster_file: str) -> ClusterConfig:
    config = load(context, cluster_file)
    with suppress(ConfigError):  # any computer can load an external database, which `recover` then takes over
        return replace(config, local=replace(config.local, node=node_of_this_machine(config)))
    return config
