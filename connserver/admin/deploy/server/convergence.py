"""Makes the running cluster match the game's directory, with the commands that an operator would use.

Each step compares with what runs, not with the previous deployment. The same steps therefore complete an
interrupted deployment, and undo a failed one once its files are restored.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from pathlib import Path

from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.server.commands import Commands
from connserver.admin.plugins.consent import ALLOW_HARM, YES
from connserver.admin.plugins.folders import plugin_name
from connserver.config import ClusterConfig, load_cluster
from connserver.plugin.package import folder_digest
from connserver.runtime.web_files.problems import public_files


def converge_settings(commands: Commands) -> None:
    """Raises ClusterError."""
    print("Applying the settings")
    commands.run("apply", "--yes")


def converge_game(commands: Commands, *, allow_deletion: bool = False, allow_harm: bool = False) -> None:
    """Raises ClusterError. The web files come last, because a new page may need the new plugins."""
    config = load_cluster(commands.directory / SETTINGS)
    consent = [flag for flag, is_given in ((YES, allow_deletion), (ALLOW_HARM, allow_harm)) if is_given]
    _converge_plugins(commands, config, consent)
    if config.gateway.files is not None:
        print("Publishing the web files")
        commands.output("files", "publish" if public_files(config.gateway.files, config) else "unpublish")


def _converge_plugins(commands: Commands, config: ClusterConfig, consent: list[str]) -> None:
    groups = {route["group"] for route in commands.ask("routes")["routes"]}
    running: dict[str, dict[int, str]] = defaultdict(dict)
    deployed = set()
    for row in commands.ask("plugin", "list")["plugins"]:
        running[row["name"]][row["group"]] = row["digest"]
        if Path(row["folder"]).is_relative_to(commands.directory.resolve()):
            deployed.add(row["name"])
    wanted = {plugin_name(plugin.path): plugin for plugin in config.plugins}
    # Plugins that the operator has attached from other directories stay.
    for name in sorted(deployed | (running.keys() & wanted.keys())):
        if obsolete := [
            group for group in running[name] if name not in wanted or not wanted[name].in_group(group)
        ]:
            print(f"Detaching the plugin {name}")
            commands.run("plugin", "detach", name, _option(obsolete, groups))
    for name, plugin in wanted.items():
        digest, needed = folder_digest(plugin.path), [group for group in groups if plugin.in_group(group)]
        if outdated := [group for group in needed if running[name].get(group, digest) != digest]:
            print(f"Reloading the plugin {name}")
            commands.run("plugin", "reload", name, plugin.path, _option(outdated, groups), *consent)
        if missing := [group for group in needed if group not in running[name]]:
            print(f"Attaching the plugin {name}")
            commands.run("plugin", "attach", plugin.path, _option(missing, groups), *consent)


def _option(selected: Collection[int], groups: Collection[int]) -> str:
    return f"--groups={'all' if len(selected) == len(groups) else ','.join(map(str, sorted(selected)))}"
