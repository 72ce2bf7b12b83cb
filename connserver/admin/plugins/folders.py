"""Finds the source folders of plugins on this machine, and compares them with the code that runs.

The code of a group's plugins is part of its replicated state, so editing the files has no effect, not even
after a restart, until the plugin is reloaded.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.plugins.change import Change, all_groups, parse_groups, running_plugins
from connserver.admin.plugins.consent import UNCHANGED
from connserver.admin.plugins.group_checks import preview
from connserver.admin.plugins.survey import Survey
from connserver.cluster.admin_api.plugins import PluginRow
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, PluginLoadError
from connserver.plugin.package import Package, pack
lazy from connserver.config.plugin_manifest import read_manifest

ROLLED_BACK: Final = "holds the version that was rolled back; correct it before you reload or deploy it"


def pack_folder(folder: Path) -> Package:
    """Pack a plugin's folder. Raises ClusterError if it is invalid."""
    try:
        return pack(folder.resolve())
    except PluginLoadError as error:
        raise ClusterError(str(error)) from None


def plugin_name(folder: Path) -> str:
    """Return the name of the plugin in a folder. Raises ClusterError if its plugin.toml is invalid."""
    try:
        return read_manifest(folder, built=False).name
    except PluginLoadError as error:
        raise ClusterError(str(error)) from None


def find_folder(path: str, config: ClusterConfig) -> Path:
    """Resolve a PATH|NAME argument: either that folder, or plugins/NAME beside cluster.toml."""
    if Path(path).is_dir():
        return Path(path)
    beside_config = config.file.parent / "plugins" / path
    if Path(path).name == path and beside_config.is_dir():
        return beside_config
    raise ClusterError(f"there is no directory {path}, and no plugins/{path} beside cluster.toml")


def plan_reload(
    admin: Admin,
    name: str,
    path: str | None,
    groups: str,
    timeout_ms: int | None = None,
    *,
    verb: str = "reload",
) -> Change:
    """Return the change that reloads a plugin from `path`, or else from the folder it was loaded from.

    `verb` is the running command, which errors repeat: the advice for a check must not deploy.
    """
    folder = _source_folder(admin, name, groups, verb) if path is None else find_folder(path, admin.config)
    package = pack_folder(folder)
    return Change(
        action="reload", name=name, package=package, folder=str(folder.resolve()), timeout_ms=timeout_ms
    )


def _source_folder(admin: Admin, name: str, groups: str, verb: str) -> Path:
    plugins = running_plugins(admin, parse_groups(admin, groups))
    folders = sorted({plugin.folder for plugin in plugins if plugin.name == name})
    if not folders:
        _reject_folder_as_name(name, plugins, verb)
        raise ClusterError(f"plugin {name} is not attached in these groups; see `cs-cluster plugin list`")
    if len(folders) > 1:
        raise ClusterError(
            f"plugin {name} was loaded from {' and '.join(folders)}; name one: "
            f"`cs-cluster plugin {verb} {name} PATH`"
        )
    if not Path(folders[0]).is_dir():
        raise ClusterError(
            f"plugin {name} was loaded from {folders[0]}, which is not on this machine; name a directory: "
            f"`cs-cluster plugin {verb} {name} PATH`"
        )
    return Path(folders[0])


def _reject_folder_as_name(name: str, plugins: Sequence[PluginRow], verb: str) -> None:
    """Raise ClusterError with the correct command if `name` is a folder that contains a plugin."""
    folder = Path(name)
    if not (folder / "plugin.toml").is_file():
        return
    attached_name = next((plugin.name for plugin in plugins if plugin.folder == str(folder.resolve())), None)
    arguments = attached_name or f"NAME {system.shell_words(name)}"
    names = ", ".join(sorted({plugin.name for plugin in plugins})) or "none"
    raise ClusterError(
        f"{name} is a directory, not the name of an attached plugin ({names}); run "
        f"`cs-cluster plugin {verb} {arguments}`"
    )


def _was_rolled_back(admin: Admin, name: str, digest: str) -> bool:
    applied = Survey(admin, name, (), is_urgent=True).records.applied.values()
    return any(each.action == "rollback" and each.was_digest == digest for each in applied)


def describe_modified_sources(admin: Admin, plugins: Sequence[PluginRow]) -> list[str]:
    """Return a hint for each running plugin whose source folder has changed since it was loaded."""
    lines = []
    for folder, name in sorted({(plugin.folder, plugin.name) for plugin in plugins}):
        if not folder or not Path(folder).is_dir():
            continue
        try:
            digest = pack_folder(Path(folder)).digest
        except ClusterError as error:
            lines.append(f"{name}: {error}")
            continue
        if any(plugin.digest == digest for plugin in plugins):  # `status` shows a canary
            continue
        if _was_rolled_back(admin, name, digest):
            lines.append(f"{folder} {ROLLED_BACK}")
        else:
            lines.append(
                f"{folder} has changed since it was loaded; `cs-cluster plugin reload {name}` loads it"
            )
    return lines


def describe_pending_reloads(admin: Admin, folders: Iterable[Path], reload_command: str) -> list[str]:
    """Describe each of these folders that differs from the running code, and the effect of reloading it.

    `reload_command` is the command to suggest, without its arguments.
    """
    lines = []
    plugins = running_plugins(admin, all_groups(admin))
    for folder in folders:
        try:
            name, package = plugin_name(folder), pack_folder(folder)
        except ClusterError:
            continue  # a cluster can run without the files
        copies = [plugin for plugin in plugins if plugin.name == name]
        outdated_groups = [plugin.group for plugin in copies if plugin.digest != package.digest]
        if outdated_groups and _was_rolled_back(admin, name, package.digest):
            lines.append(f"plugin {name}: {folder} {ROLLED_BACK}")
        elif outdated_groups:
            is_source = {plugin.folder for plugin in copies} == {str(folder.resolve())}
            arguments = name if is_source else f"{name} {system.shell_words(str(folder))}"
            lines.append(
                f"plugin {name}: its files differ from the running version; `{reload_command} {arguments}` "
                "loads them"
            )
            change = Change(action="reload", name=name, package=package, folder=str(folder.resolve()))
            check_command = f"{reload_command} --dry-run {arguments}"
            lines += _describe_effects(admin, change, outdated_groups, check_command)
    return lines


def _describe_effects(admin: Admin, change: Change, groups: Sequence[int], check_command: str) -> list[str]:
    """Describe why a reload would be rejected, or else what it would do to stored data."""
    try:
        return [f"  {line}" for line in preview(admin, change, groups)]
    except ClusterError as error:
        return [f"  but that would fail: {str(error).removesuffix(UNCHANGED)}"]
    except TimeoutError:
        return [f"  testing them against the stored data takes longer; run `{check_command}` first"]
