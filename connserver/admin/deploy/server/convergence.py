"""Makes the running cluster match the game's directory, with the commands that an operator would use.

Each step compares with what runs, not with the previous deployment. The same steps therefore complete an
interrupted deployment, and undo a failed one once its files are restored.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from connserver.admin.client import Admin
from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.server.commands import Commands, IndentedProgress
from connserver.admin.host.rolling import try_status
from connserver.admin.plugins.change import GroupPlugin, all_groups, running_plugins
from connserver.admin.plugins.claims import withdraw_if_unstarted
from connserver.admin.plugins.consent import ALLOW_HARM, YES
from connserver.admin.plugins.folders import plugin_name
from connserver.admin.status import live_nodes
from connserver.admin.web_files import publish_files, unpublish_files
from connserver.cluster.admin_api.plugins import ListPlugins, WorkerPlugin
from connserver.cluster.admin_api.status import GetStatus
from connserver.config import ClusterConfig, Locations, load_cluster
from connserver.errors import ClusterError
from connserver.plugin.package import folder_digest
from connserver.runtime.web_files.problems import public_files


class PendingChange(NamedTuple):
    """A command of `cs-cluster plugin` that these groups need."""

    action: Literal["attach", "detach", "reload", "rollback"]
    name: str
    folder: Path
    groups: list[int]


def is_served(config: ClusterConfig) -> bool:
    """Whether this machine runs, and sees a ready primary for each group."""
    with Admin(config, Locations(config), lazy=True) as admin:
        status = try_status(admin)
    if status is None or not status.groups:
        return False
    return all(group.state == "ready" for group in status.groups)


def read_plugins(config: ClusterConfig) -> tuple[Sequence[GroupPlugin | WorkerPlugin], list[int]]:
    """Return the running plugins, and all groups. Without primaries, the workers' last reports must do."""
    with Admin(config, Locations(config)) as admin:
        groups = all_groups(admin)
        if is_served(config):
            return running_plugins(admin, groups), groups
        return admin.call(ListPlugins()).plugins, groups


def plugin_changes(
    config: ClusterConfig,
    game: Path,
    running: Sequence[GroupPlugin | WorkerPlugin],
    groups: Sequence[int],
    kept: Mapping[str, set[str]] = frozendict(),
) -> list[PendingChange]:
    """Return what leads to the plugins of `config`. Others stay, unless they came from `game`.

    `kept` has the digests that should run in place of a plugin's folder.
    """
    wanted = {plugin_name(plugin.path): plugin for plugin in config.plugins}
    deployed = [
        row.name
        for row in running
        if row.name in wanted or Path(row.folder or "/").resolve().is_relative_to(game.resolve())
    ]
    changes = []
    for name in reversed(dict.fromkeys(deployed)):  # a plugin can need one that was attached before it
        attached = sorted({row.group for row in running if row.name == name})
        obsolete = [group for group in attached if name not in wanted or not wanted[name].in_group(group)]
        changes.append(PendingChange("detach", name, game, obsolete))
    for name, plugin in wanted.items():
        digests = kept.get(name) or {folder_digest(plugin.path)}
        needed = [*filter(plugin.in_group, groups)]
        rows = {row.group: row for row in running if row.name == name}
        outdated = [group for group in needed if group in rows and rows[group].digest not in digests]
        # Unlike a reload, a rollback works while workers crash.
        is_previous = all(rows[group].previous_digest in digests for group in outdated)
        changes.append(PendingChange("rollback" if is_previous else "reload", name, plugin.path, outdated))
        changes.append(PendingChange("attach", name, plugin.path, sorted({*needed} - rows.keys())))
    return [change for change in changes if change.groups]


def converge_plugins(
    commands: Commands,
    *,
    allow_deletion: bool,
    allow_harm: bool,
    only_detach: bool = False,
    kept: Mapping[str, set[str]] = frozendict(),
) -> None:
    """See `plugin_changes`. Raises ClusterError."""
    config = load_cluster(commands.directory / SETTINGS)
    consent = [flag for flag, is_given in ((YES, allow_deletion), (ALLOW_HARM, allow_harm)) if is_given]
    running, groups = read_plugins(config)
    for action, name, folder, selected in plugin_changes(config, commands.directory, running, groups, kept):
        verb, *arguments = {
            "detach": ["Detaching", name],
            "rollback": ["Reloading", name, *consent],
            "reload": ["Reloading", name, str(folder), *consent],
            "attach": ["Attaching", str(folder), *consent],
        }[action]
        if action == "detach" or not only_detach:
            print(f"{verb} the plugin {name}")
            if action == "rollback":  # otherwise it would only cancel an interrupted reload
                with Admin(config, Locations(config)) as admin:
                    withdraw_if_unstarted(admin, name)
            option = f"--groups={'all' if selected == groups else ','.join(map(str, selected))}"
            commands.run("plugin", action, *arguments, option)
            # While a change is open, a rollback takes back only that change.
            if action == "rollback" and name not in kept and _lacks_code(config, name, folder, selected):
                commands.run("plugin", "reload", name, folder, *consent, option)


def _lacks_code(config: ClusterConfig, name: str, folder: Path, groups: Sequence[int]) -> bool:
    # Only primaries are asked, because the workers' reports can be older than the rollback.
    with Admin(config, Locations(config)) as admin:
        digests = {row.digest for row in running_plugins(admin, groups) if row.name == name}
    return digests != {folder_digest(folder)}


def converge_web_files(commands: Commands) -> None:
    """Raises ClusterError, except for a node that is down: that downloads the files when it returns."""
    config = load_cluster(commands.directory / SETTINGS)
    if config.gateway.files is None:
        return
    print("Publishing the web files")
    with Admin(config, Locations(config)) as admin:
        change = publish_files if public_files(config.gateway.files, config) else unpublish_files
        nodes = change(admin, progress=IndentedProgress()).nodes
        live = live_nodes(admin.call(GetStatus()))
    if problems := [f"{each.node}: {each.problem}" for each in nodes if each.problem and each.node in live]:
        raise ClusterError(f"not all nodes have the web files; {'; '.join(problems)}")
