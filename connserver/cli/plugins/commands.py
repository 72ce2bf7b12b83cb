"""`cs-cluster plugin …`: shows and changes the plugins of a running cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.cli.find import admin, load
from connserver.cli.host.deletions import announce, room_deletions, yes_option
from connserver.cli.output import console, echo, json_option, print_json, table
from connserver.cli.plugins.build import build_command
from connserver.cli.screen import as_typed

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.cli.plugins.change import Change, Done
    from connserver.plugin.reset_fields import ResetField

SHOWN_DIGITS: Final = 8

groups_option = click.option(
    "--groups", default="all", metavar="all|0,2", show_default=True, help="Partition groups to change."
)
timeout_option = click.option(
    "--handler-timeout-ms",
    "timeout_ms",
    type=click.IntRange(10, 60_000),
    help="Time limit for the plugin's handlers. Default: the value in cluster.toml.",
)


@click.group("plugin")
def plugin_command() -> None:
    """Manage the plugins of the running cluster without disconnecting clients.

    The code of an attached plugin is stored with the objects of each partition group, so restarted workers
    and other nodes run the same version until you reload or detach it.

    \b
    Examples:
      cs-cluster plugin list
      cs-cluster plugin attach plugins/world
      cs-cluster plugin reload world
      cs-cluster plugin rollback world
    """


plugin_command.add_command(build_command)


@plugin_command.command("list")
@json_option
@click.pass_context
def list_command(context: click.Context, as_json: bool) -> None:
    """List the plugins on every worker.

    Shows each plugin's version, code digest, state and previous version.

    \b
    Example:
      cs-cluster plugin list --json
    """
    from connserver.cli.plugins.folders import changed_on_disk

    with admin(context) as cluster:
        answer = cluster.ask("plugin.list")
    if as_json:
        print_json(answer)
        return
    rows = [
        (
            row.get("name", ""),
            row.get("version", ""),
            row.get("digest", "")[:SHOWN_DIGITS],
            row["node"],
            row["group"],
            "primary" if row["primary"] else "backup",
            row.get("state", "attached"),
            _previous(row),
        )
        for row in answer["plugins"]
    ]
    heads = ("plugin", "version", "digest", "node", "group", "role", "state", "previous")
    console().print(table(heads, rows))
    for line in changed_on_disk(answer["plugins"]):
        echo(as_typed(line))


def _previous(row: Mapping[str, Any]) -> str:
    if not row.get("previous"):
        return ""
    return f"{row['previous']} ({row.get('previous_digest', '')[:SHOWN_DIGITS]})"


@plugin_command.command("attach")
@click.argument("path", metavar="PATH|NAME")
@groups_option
@timeout_option
@json_option
@click.pass_context
def attach_command(
    context: click.Context, path: str, groups: str, timeout_ms: int | None, as_json: bool
) -> None:
    """Attach a plugin to the running cluster.

    PATH is the plugin's directory; NAME is short for plugins/NAME next to cluster.toml. Every node and group
    first validates the plugin in a separate process. If any of them rejects it, nothing changes.

    \b
    Examples:
      cs-cluster plugin attach plugins/world
      cs-cluster plugin attach chat --groups 0,2
    """
    from connserver.cli.plugins.change import Change, package_of
    from connserver.cli.plugins.folders import folder_of

    folder = folder_of(path, load(context))
    change = Change(
        action="attach", package=package_of(folder), folder=str(folder.resolve()), timeout_ms=timeout_ms
    )
    _change(context, change, groups, as_json, yes=True)  # it has no --yes, so it only prints a reset


@plugin_command.command("detach")
@click.argument("name")
@groups_option
@json_option
@click.pass_context
def detach_command(context: click.Context, name: str, groups: str, as_json: bool) -> None:
    """Detach plugin NAME.

    Its objects and timers are kept until it is attached again.

    \b
    Example:
      cs-cluster plugin detach world
    """
    from connserver.cli.plugins.change import Change

    _change(context, Change(action="detach", name=name), groups, as_json)


@plugin_command.command("reload")
@click.argument("name")
@click.argument("path", required=False, metavar="[PATH]")
@groups_option
@timeout_option
@yes_option
@json_option
@click.pass_context
def reload_command(
    context: click.Context,
    name: str,
    path: str | None,
    groups: str,
    timeout_ms: int | None,
    yes: bool,
    as_json: bool,
) -> None:
    """Hot-reload plugin NAME from its directory, or from PATH.

    The switch happens between two calls, and the old version is kept for `rollback`. If the new version fails
    to load, the old one keeps running. Use --groups to deploy the new version to some groups only.

    \b
    Examples:
      cs-cluster plugin reload world
      cs-cluster plugin reload world ../world-2.1 --groups 1
    """
    from connserver.cli.plugins.folders import reload_of

    with admin(context) as cluster:
        change = reload_of(cluster, load(context), name, path, groups, timeout_ms)
        _show(_applied(context, cluster, change, groups, yes=yes), change, as_json)


@plugin_command.command("check")
@click.argument("name")
@click.argument("path", required=False, metavar="[PATH]")
@groups_option
@json_option
@click.pass_context
def check_command(context: click.Context, name: str, path: str | None, groups: str, as_json: bool) -> None:
    """Show what `plugin reload` would do (a dry run).

    Every node and group tests the files against its stored objects. The exit status is 1 if any of them would
    reject the plugin.

    \b
    Examples:
      cs-cluster plugin check world
      cs-cluster plugin check world ../world-2.1
    """
    from connserver.cli.plugins.change import apply, groups_of
    from connserver.cli.plugins.folders import reload_of

    deleted: list[str] = []

    def count(kinds: list[tuple[str, float, float]]) -> None:
        deleted.extend(room_deletions(load(context), kinds))

    with admin(context) as cluster:
        change = reload_of(cluster, load(context), name, path, groups)
        done = apply(cluster, change, groups_of(cluster, groups), only_check=True, on_shorter_kept_s=count)
    if as_json:
        document = done.document("check")
        del document["way_back"]  # only a change finds it out
        print_json(document | ({"deletes": deleted} if deleted else {}))
        return
    echo(f"{done.name}: {_versions(done)} is possible")
    for line in (*map(str, done.invisible), *(reset.text for reset in done.resets), *deleted):
        echo(line)


@plugin_command.command("rollback")
@click.argument("name")
@groups_option
@yes_option
@json_option
@click.pass_context
def rollback_command(context: click.Context, name: str, groups: str, yes: bool, as_json: bool) -> None:
    """Roll plugin NAME back to the version before its last reload.

    The rollback is rejected if that version cannot read the stored objects. A second rollback switches
    forward again.

    \b
    Example:
      cs-cluster plugin rollback world
    """
    from connserver.cli.plugins.change import Change

    _change(context, Change(action="rollback", name=name), groups, as_json, yes=yes)


@plugin_command.command("release")
@click.argument("incident")
@json_option
@click.pass_context
def release_command(context: click.Context, incident: str, as_json: bool) -> None:
    """Release a quarantined method so that it can run again.

    INCIDENT is the incident under which the method was quarantined. Fix the plugin first.

    \b
    Example:
      cs-cluster plugin release n1-4f09a1c2
    """
    from connserver.cli.plugins.change import release

    with admin(context) as cluster:
        released = release(cluster, incident)
    if as_json:
        print_json({"released": released})
        return
    for row in released:
        echo(f"{row['method']} of plugin {row['plugin'] or '?'} {row['version']} can run again")


@plugin_command.command("new")
@click.argument("path", metavar="NAME")
@json_option
def new_command(path: str, as_json: bool) -> None:
    """Create a minimal plugin in a new directory NAME.

    \b
    Example:
      cs-cluster plugin new fishing
      cs-cluster plugin attach fishing
    """
    from connserver.cli.new import write_folder
    from connserver.devtools.scaffold import scaffold_plugin

    folder, written = write_folder(path, "NAME", lambda folder: scaffold_plugin(folder.name, folder))
    if as_json:
        print_json({"plugin": folder.name, "files": [str(file) for file in written]})
        return
    for file in written:
        echo(f"  {file}")


# --- shared ---------------------------------------------------------------------------------------------


def _change(context: click.Context, change: Change, groups: str, as_json: bool, *, yes: bool = False) -> None:
    with admin(context) as cluster:
        _show(_applied(context, cluster, change, groups, yes=yes), change, as_json)


def _applied(context: click.Context, cluster: Admin, change: Change, groups: str, *, yes: bool) -> Done:
    from connserver.cli.plugins.change import apply, groups_of

    def ask(kinds: list[tuple[str, float, float]]) -> None:
        announce(room_deletions(load(context), kinds), "Change the plugin and delete this data?", yes=yes)

    def ask_to_reset(resets: list[ResetField]) -> None:
        announce([reset.text for reset in resets], "Change the plugin and lose these values?", yes=yes)

    return apply(cluster, change, groups_of(cluster, groups), on_shorter_kept_s=ask, on_resets=ask_to_reset)


def _show(done: Done, change: Change, as_json: bool) -> None:
    if as_json:
        print_json(done.document(change.action))
        return
    echo(f"{done.name}: {_versions(done)}, in {done.took_ms} ms")
    if done.same:
        echo(f"group {', '.join(map(str, done.same))}: nothing to change")
    if done.way_back:
        echo(f"A rollback is impossible once this version has written objects: {done.way_back}")
    for one in done.invisible:
        echo(str(one))
    if done.paths:
        echo(f"{', '.join(done.paths)}: found only when all groups have the plugin, not just some")


def _versions(done: Done) -> str:
    was, where = " and ".join(done.was) or "–", ", ".join(map(str, done.groups))
    return f"{was} → {done.now or '–'} in group {where}"
