"""Writes what a game's directory lacks from a backup: cluster.toml, the plugins' folders and the web files.

Invariants: nothing that exists is replaced. Each directory appears in one step, and cluster.toml last, so an
interrupted command can be repeated. Paths in the backup's own settings never lead outside the directory.
"""

from __future__ import annotations

import os
import shutil
import tomllib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path, PurePath, PureWindowsPath
from tempfile import TemporaryDirectory
from typing import NamedTuple

import tomlkit

from connserver import system
from connserver.admin.backup.attachments import REQUIREMENTS, Attachments, former_libraries, open_attachments
from connserver.admin.backup.opening import open_backup
from connserver.admin.backup.settings import for_one_machine
from connserver.admin.operations import Progress
from connserver.admin.output_files import write_errors
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config.reading import InvalidValue, absolute
from connserver.errors import ClusterError
from connserver.util.files import TEMPORARY_SUFFIX, replacing, resolve
from connserver.util.text_file import decode_text
lazy from partition.interface.objects import StoredPlugin


class ExtractedBackup(AdminRecord):
    """The files and directories that were written."""

    file: str
    written: list[str]


class _Layout(NamedTuple):
    """The cluster's name and the directories of a cluster.toml, as written. `web` can be ""."""

    name: str
    plugins: list[str]
    web: str

    @staticmethod
    def of(text: str) -> _Layout:
        """Invalid settings name no directories. Loading them reports their faults."""
        try:
            document = tomllib.loads(text)
            plugins = [str(plugin["path"]) for plugin in document.get("plugins", ())]
            name, web = document.get("cluster", {}).get("name", ""), document.get("gateway", {}).get("files")
        except ValueError, TypeError, KeyError, AttributeError:
            return _Layout("", [], "")
        return _Layout(str(name), plugins, str(web or ""))


def extract_backup(file: Path, cluster_file: Path, progress: Progress, *, adapt: bool) -> ExtractedBackup:
    """Write `cluster_file` if it is missing, and the missing directories that it names.

    With `adapt`, a new cluster.toml is for this machine alone (see `for_one_machine`).
    """
    with write_errors(cluster_file):
        if cluster_file.exists():
            written = _complete(file, cluster_file, progress)
        else:
            written = _create(file, cluster_file, progress, adapt=adapt)
    progress.show("")
    return ExtractedBackup(str(file), [str(path) for path in written])


def _complete(file: Path, cluster_file: Path, progress: Progress) -> list[Path]:
    """Write the directories that an existing cluster.toml names, and that are missing."""
    base = cluster_file.absolute().parent
    try:
        layout = _Layout.of(decode_text(cluster_file.read_bytes()))
        folders = {path: absolute(base, path) for path in (*layout.plugins, layout.web)}
    except OSError, UnicodeDecodeError, InvalidValue:
        return []  # loading the file reports that
    missing = {path for path, folder in folders.items() if _is_vacant(folder)}
    plugins = _plugins(file, layout, progress) if missing.intersection(layout.plugins) else {}
    if layout.web and layout.web not in missing:
        _mention_other_web_files(file, folders[layout.web], progress)
    _mention_former_libraries(file, progress)
    with ExitStack() as stack:
        attachments = None
        if layout.web in missing:
            attachments = stack.enter_context(open_attachments(file))
        by_folder = {folders[path]: plugin for path, plugin in plugins.items()}
        return _write_folders(by_folder, folders[layout.web], attachments, progress)


def _mention_former_libraries(file: Path, progress: Progress) -> None:
    if libraries := sorted({line for lines in former_libraries(file).values() for line in lines}):
        progress.say(
            f"Plugin versions in the backup may still need {' and '.join(libraries)}, for their migrations. "
            "`deploy --from` installs that. For `up --from`, add it to the game's libraries, and run "
            "`cs-cluster install`."
        )


def _mention_other_web_files(file: Path, folder: Path, progress: Progress) -> None:
    with suppress(ClusterError), open_attachments(file) as attachments:  # the game data may be undamaged
        if attachments is not None and not attachments.are_in(folder):
            progress.say(
                f"{folder} differs from the backup's web files, and was kept. To get those, move it away and "
                "run `cs-cluster backup extract` on the same backup."
            )


def _create(file: Path, cluster_file: Path, progress: Progress, *, adapt: bool) -> list[Path]:
    """Write the backup's cluster.toml and its directories."""
    base = cluster_file.absolute().parent
    with open_attachments(file) as attachments:
        if attachments is None:
            raise ClusterError(
                f"{cluster_file} does not exist, and {file} has no settings, because an earlier release "
                "wrote it; copy the cluster's cluster.toml there, or select it with --cluster"
            )
        text = attachments.settings
        notes: list[str] = []
        if adapt:
            text, notes = for_one_machine(text)
        layout = _Layout.of(text)
        document = tomlkit.parse(text).unwrap()
        plugins = _plugins(file, layout, progress) if layout.plugins else {}
        taken = {*layout.plugins, layout.web}
        by_folder = {}
        # A plugin that was detached has no code, and the game data does not need it.
        tables = [table for table in document.pop("plugins", ()) if table["path"] in plugins]
        for table in tables:
            plugin = plugins[table["path"]]
            table["path"] = _inside(table["path"], "plugin", taken)
            by_folder[base / table["path"]] = plugin
        if tables:
            document["plugins"] = tables
        web = _inside(layout.web, "web", taken)
        if layout.web:
            document["gateway"]["files"] = web
        written = _write_folders(by_folder, base / web, attachments, progress)
    base.mkdir(parents=True, exist_ok=True)
    libraries = base / REQUIREMENTS
    if attachments.requirements and not os.path.lexists(libraries):
        _write_public(libraries, attachments.requirements)
        progress.say(f"Wrote the game's libraries to {libraries}; `cs-cluster install` installs them.")
        written.append(libraries)
    _write_public(cluster_file, tomlkit.dumps(document).encode())
    progress.say(f"Wrote the settings to {cluster_file}.")
    if notes:
        progress.say(
            f"They use {' and '.join(notes)}. `cs-cluster backup extract` writes the original settings."
        )
    return [*written, cluster_file.absolute()]


def _write_public(file: Path, content: bytes) -> None:
    with write_errors(file), replacing(file, mode=0o644) as stream:
        stream.write(content)
        system.set_mode(stream.fileno(), 0o644)


def _plugins(file: Path, layout: _Layout, progress: Progress) -> dict[str, StoredPlugin]:
    from connserver.admin.backup.stored_plugins import match_folders, stored_plugins

    with TemporaryDirectory() as folder:
        backup = open_backup(file, Path(folder), layout.name, progress.show)
        return match_folders(layout.plugins, stored_plugins(backup, progress.show))


def _inside(path: str, fallback: str, taken: set[str]) -> str:
    """Return `path` if it is below the game's directory, or else a new name, which is added to `taken`."""
    is_anchored = PureWindowsPath(path).anchor or path.startswith("~")  # the backup can be from any system
    if not is_anchored and system.is_safe_relative_path(PurePath(path).as_posix()):
        return path
    names = (f"{fallback}-{number}" if number > 1 else fallback for number in count(1))
    name = next(name for name in names if not any(PurePath(other).is_relative_to(name) for other in taken))
    taken.add(name)
    return name


def _write_folders(
    plugins: Mapping[Path, StoredPlugin], web: Path, attachments: Attachments | None, progress: Progress
) -> list[Path]:
    writers: list[tuple[Path, str, Callable[[Path], None]]] = [
        (folder, f"plugin {plugin.name}", partial(write_files, plugin.files.items()))
        for folder, plugin in plugins.items()
    ]
    if attachments is not None and attachments.web_files:
        writers.append((web, "web files", partial(attachments.write_web_files, show=progress.show)))
    written = []
    for folder, what, write in sorted(writers, key=lambda writer: writer[0]):  # one can be inside another
        if _is_vacant(folder):
            with write_errors(folder), _new_directory(folder) as unfinished:
                write(unfinished)
            progress.say(f"Wrote the {what} to {folder}.")
            written.append(folder)
    return written


def write_files(files: Iterable[tuple[str, bytes]], folder: Path) -> None:
    """Write a plugin's files into a new directory."""
    for name, content in files:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (folder / name).open("xb") as file:  # two names can differ only in case
            file.write(content)


def _is_vacant(folder: Path) -> bool:
    """Whether nothing is at this path, or an empty directory that can be replaced."""
    if not os.path.lexists(folder):
        return True
    is_plain_directory = folder.is_dir() and not system.is_link(folder) and not folder.is_mount()
    return is_plain_directory and not any(folder.iterdir())


@contextmanager
def _new_directory(folder: Path) -> Iterator[Path]:
    """A hidden directory, which is renamed to `folder` unless the block raises."""
    unfinished = resolve(folder.parent) / f".{folder.name}{TEMPORARY_SUFFIX}"
    shutil.rmtree(unfinished, ignore_errors=True)  # left by a command that was killed
    unfinished.mkdir(parents=True)
    try:
        yield unfinished
        system.replace(unfinished, folder)
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)
