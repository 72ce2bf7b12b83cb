"""`cs-cluster check`: reports all mistakes in a configuration."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from connserver.admin.host.prerequisites import (
    certificate_problem,
    exposed_secrets,
    few_nodes,
    file_faults,
    provider_problem,
    storage_problem,
)
from connserver.admin.plugins.check import plugin_problem
from connserver.cli.find import load
from connserver.cli.group_ports import described, next_ports
from connserver.cli.host.deletions import deletions_at_start
from connserver.cli.host.kept_state import database_problem, missing_nodes_problem, state_problem
from connserver.cli.output import echo, json_option, print_json
from connserver.errors import ConfigError, Fault

if TYPE_CHECKING:
    from connserver.config import ClusterConfig


def examine(config: ClusterConfig) -> list[str]:
    """Like `validate`, with notes on the data that a start with this configuration would delete."""
    return [*validate(config), *deletions_at_start(config)]


def validate(config: ClusterConfig) -> list[str]:
    """Check what a configuration needs outside its file; returns notes. ConfigError with all faults."""
    from connserver.runtime.web_files.problems import files_problem

    found = file_faults(config)
    looks = (
        *(certificate_problem, exposed_secrets, storage_problem, provider_problem),
        *(state_problem, database_problem, few_nodes, files_problem),
    )
    checked = [] if found else [look(config) for look in looks]
    problems = [problem for problem, _ in checked if problem]
    if config.plugins and not found:
        problems += filter(None, [plugin_problem(config)])
    found += [Fault(config.file.name, 0, problem) for problem in problems]
    if found:
        raise ConfigError(found)
    return [note for _, note in checked if note]


@click.command("check")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@json_option
@click.pass_context
def check_command(context: click.Context, file: str | None, as_json: bool) -> int:
    """Validate a cluster.toml and report every error.

    Each error is printed as `file:line: problem and remedy`. The exit status is 1 if there are errors.

    The command reads the same sources as `up`: FILE, the local.toml next to it, and CS_… environment
    variables. It loads certificates, keys and secrets, fetches the identity provider's keys, checks
    PostgreSQL's connection limit, and loads the plugins in a separate process. If the cluster has been
    started before, it also checks FILE against the state directory and the database, to catch changes that
    would prevent a restart. If the cluster is running, it reports nodes that FILE lacks.

    \b
    Example:
      cs-cluster check cluster.toml
    """
    from connserver.config import is_one_machine, node_ports, ranges
    from connserver.config.groups import present_groups

    try:
        config = load(context, file)
        notes = examine(config)
        # Not in `examine`, because an outdated file is no obstacle to an upgrade.
        problem, note = missing_nodes_problem(config)
        if problem:
            raise ConfigError([Fault(config.file.name, 0, problem)])
        notes += [note] if note else []
    except ConfigError as error:
        if as_json:
            faults = [
                {"file": fault.file, "line": fault.line, "message": fault.message} for fault in error.faults
            ]
            print_json({"faults": faults})
        else:
            for fault in error.faults:
                echo(str(fault))
        return 1
    is_alone = is_one_machine(config.nodes)
    groups = present_groups(config)
    ports = {
        node.name: ranges(node_ports(config, node.name, groups)) for node in config.nodes if not is_alone
    }
    further = next_ports(config, groups)
    if as_json:
        more = {"ports": ports, "next_ports": further, "notes": notes}
        print_json({"faults": [], **{key: value for key, value in more.items() if value}})
    else:
        gateways = sum(len(node.gateways) for node in config.nodes)
        echo(
            f"{config.file.name}: no faults ({config.cluster.name}: {len(config.nodes)} nodes, "
            f"{gateways} gateways, {groups} partition groups)"
        )
        for note in notes:
            echo(f"  {note}")
        for name, used in ports.items():
            echo(f"  {name}: other nodes connect to {config.node(name).host}, TCP ports {used}")
        if further:
            echo(f"  the next group that `cs-cluster group split` makes needs TCP port {described(further)}")
    return 0
