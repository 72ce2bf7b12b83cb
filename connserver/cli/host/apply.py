"""`cs-cluster apply`: lets the running cluster use a changed cluster.toml."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from connserver.cli.check import validate
from connserver.cli.find import load
from connserver.cli.host.deletions import deletions
from connserver.cli.node_outlook import refuse_lost_groups
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.config.differences import listed
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig
    from connserver.config.differences import Difference


@click.command("apply")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option("--undo", is_flag=True, help="Revert to the settings from before the last change.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--print", "only_print", is_flag=True, help="Dry run: print the changes without applying them.")
@json_option
@click.pass_context
def apply_command(
    context: click.Context, file: str | None, undo: bool, yes: bool, only_print: bool, as_json: bool
) -> None:
    """Apply a modified cluster.toml to all machines with a rolling restart.

    Validates the file, shows how it differs from the active settings, and restarts the nodes one at a time.
    The other nodes keep serving, and players stay logged in. A single-node cluster pauses for a few seconds.
    If a node does not come back, the remaining nodes keep their old settings. If the new settings delete
    data, such as a lower `history_days`, the command says how much before it asks.

    Host-specific settings, such as those in local.toml, change only on this host. Changes that require
    stopping the whole cluster are rejected.

    \b
    Examples:
      cs-cluster apply --print
      cs-cluster apply
      cs-cluster apply --undo
    """
    from connserver.admin.host.ports import refuse_taken_endpoints
    from connserver.cli.host.settings import Change, RunningSettings
    from connserver.config import Locations
    from connserver.config.shared import shared_text, with_shared
    from connserver.supervisor.node_settings import read_settings, with_dsn

    given = load(context, file)
    notes = [] if undo else validate(given)
    locations = Locations(given)
    rollout = RunningSettings(given, locations, say=(lambda text: None) if as_json else echo)
    before = rollout.status()  # ClusterError if the cluster does not run on this host
    running = read_settings(locations.cluster_dir)
    first = next(iter(running.values()))
    config = with_shared(first, former(before)) if undo else on_this_host(given, first)
    change = Change.to(config, running, before["settings"])
    if not as_json:
        echo(
            "\n".join(map(str, change.found))
            or "Nothing has changed: the cluster uses these settings already."
        )
    refuse_full_stop(change.found)
    refuse_lost_groups(before, [node.name for node in config.nodes])
    refuse_taken_endpoints(
        config, [replace(old, local=replace(old.local, node=node)) for node, old in running.items()]
    )
    active = with_shared(first, before["settings"]["text"] or shared_text(first))
    deleted = deletions(active, with_dsn(config))
    for note in [*notes, *plugin_notes(change.found), *deleted]:
        echo(note, err=True)
    if change.nodes and not as_json:
        echo(cost(change.nodes, is_alone=len(config.nodes) == 1))
    if not only_print:
        if change.nodes:
            confirm("Delete this data and restart them now?" if deleted else "Restart them now?", yes=yes)
        number = rollout.propose(change, before, "" if undo else change.text)
        rollout.follow(change, before, number)
    if as_json:
        rows = [{"setting": each.setting, "old": each.old, "new": each.new} for each in change.found]
        others = [node for node in change.nodes if only_print and node not in running]
        restarted = [] if only_print else change.nodes
        more = {"deletes": deleted} if deleted else {}
        print_json({"changes": rows, "restarted": restarted, "differing": others, **more})
    elif undo:
        echo("cluster.toml still has the change: correct it before you run `cs-cluster apply` again.")
    elif older := [node for node in change.older_files if node not in running]:
        echo(
            f"The cluster.toml of {listed(older)} is another one, and does not count. Copy this one there, "
            "so that the next change can begin on any machine."
        )


def former(status: Mapping[str, Any]) -> str:
    """The shared settings before the last change; ClusterError if there was none."""
    if not status["settings"]["former"]:
        raise ClusterError(
            "there is nothing to restore: the settings have not changed since the cluster began"
        )
    return str(status["settings"]["former"])


def on_this_host(config: ClusterConfig, running: ClusterConfig) -> ClusterConfig:
    """The new configuration for the nodes and the state folder that the supervisor was started with.

    ClusterError if it cannot be that of these nodes.
    """
    from connserver.config.serialization import without_secrets

    own, now = config.local, running.local
    if now.open_login:
        raise ClusterError(
            "`cs-cluster dev` runs this cluster, with settings of its own: stop it, and start it again"
        )
    if own.node not in (None, now.node):
        raise ClusterError(
            f"this host runs {f'node {now.node}' if now.node else 'all nodes'}, and not only {own.node}. To "
            "change that, run `cs-cluster down`, then `cs-cluster up`"
        )
    return without_secrets(replace(config, local=replace(own, node=now.node, state_dir=now.state_dir)))


def refuse_full_stop(found: Sequence[Difference]) -> None:
    """ClusterError if settings have changed that need a full stop."""
    from connserver.config.changes import Change

    fixed = [each.setting for each in found if each.change is Change.STOPPED]
    if fixed:
        raise ClusterError(
            f"{listed(fixed)}: this needs a full stop. Nothing was changed, and the cluster runs on. To "
            "change it, run `cs-cluster down` on all machines, copy cluster.toml to them, and run "
            "`cs-cluster up` on all"
        )


def plugin_notes(found: Sequence[Difference]) -> list[str]:
    """What to say if the list of plugins has changed, which the running groups do not follow."""
    from connserver.config.changes import Change

    changed = [each.setting for each in found if each.change is Change.PLUGINS]
    if not changed:
        return []
    return [
        f"{listed(changed)}: the partition groups keep the plugins that they have. `cs-cluster plugin "
        "attach` and `cs-cluster plugin detach` change them."
    ]


def cost(nodes: Sequence[str], *, is_alone: bool) -> str:
    """What the restart of these nodes means for players."""
    if is_alone:
        return (
            f"This restarts the processes of {nodes[0]}. Players wait for a few seconds, and stay logged in."
        )
    one_by_one = ", one after the other" if len(nodes) > 1 else ""
    return f"This restarts {listed(nodes)}{one_by_one}. Players stay logged in."
