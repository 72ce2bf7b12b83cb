"""The program that tries an update on the archived game data, in the new environment.

Workers cannot make this check: they have the old libraries, and test one plugin at a time. It runs as the
service's account, because it imports the code in the cluster's state. It reads a `Rehearsal` from standard
input, and answers with `Findings`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import msgspec
from msgspec import Struct

from connserver import system
from connserver.admin.plugins.check import LOAD_TIMEOUT_S
from connserver.admin.plugins.consent import Harm, Risks
from connserver.admin.plugins.folders import plugin_name
from connserver.config.serialization import from_text
from connserver.errors import ConnServerError, PluginLoadError
from connserver.limits import PLUGIN_CODE_SLOTS
from connserver.plugin.impacts import Impact, deletions, totals
from connserver.plugin.package import pack
from connserver.plugin.reset_fields import ResetField, distinct
from connserver.storage.connection import connect, storage_errors
from connserver.storage.ranges import stored_groups
from partition.archive.sql import WHOLE_BOUNDS, Snapshot
from partition.callbacks.plugin_table import PluginTable
from partition.objects.bulk_load import BulkLoad
from partition.objects.store import Store
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.dry_load import lacks_migrations, needed_features
from partition.versions.loading import DEFAULT_HANDLER_TIMEOUT_MS, PluginLoader
from partition.versions.plugin_set import (
    CODE_LOCAL,
    PLUGIN_SET_LOCAL,
    PluginSet,
    Version,
    read_code,
    read_plugin_set,
)
from partition.versions.repairs import check_offline, refuse_unattended, with_folders
from partition.versions.staging import StagingFolder

PROBE: Final = Path(__file__).with_name("probe.py")


class Rehearsal(Struct, frozen=True, kw_only=True):
    """`config` is the serialized new configuration, whose files will move to the directory `game`.

    With `python`, the only question is whether the stored plugins load in that environment.
    """

    config: str
    dsn: str
    game: str
    python: str = ""


class Findings(Struct, kw_only=True):
    """The result for all groups.

    * `stored_loads`: the plugins in the cluster's state can be imported.
    * `level`: the feature level that the new plugins need.
    * `lacks_lender`: a version whose migrations they may need cannot be imported.
    * `refusal`: why they cannot run on the game data, whatever the operator allows.
    * `start_refusal`: why workers would not load them as their last resort.
    """

    stored_loads: bool = True
    level: int = 0
    lacks_lender: bool = False
    refusal: str = ""
    start_refusal: str = ""
    impacts: list[Impact] = []
    resets: list[ResetField] = []

    @property
    def risks(self) -> Risks:
        """What needs the operator's consent."""
        impacts = totals(self.impacts)
        harms = [Harm(str(each), each.count, each.affected) for each in impacts if each.harms]
        return Risks(deletions(impacts), distinct(self.resets), harms)


def passes_probe(python: str | Path, subject: str, names: Iterable[str | Path]) -> bool:
    """Whether the environment of `python` can use these plugins, libraries or settings; see `probe`."""
    command = [python, "-P", "-B", PROBE, subject, *names]
    with suppress(OSError, subprocess.TimeoutExpired):
        return not subprocess.run(
            command, input=b"", capture_output=True, timeout=2 * LOAD_TIMEOUT_S, check=False
        ).returncode
    return False


class Rehearser:
    """Adds one group after another to its `findings`. Code is unpacked in `folder`."""

    def __init__(self, request: Rehearsal, folder: Path) -> None:
        self.findings = Findings()
        self._config, self._game = from_text(request.config), Path(request.game)
        self._python = request.python
        self._loader = PluginLoader(StagingFolder(folder), {})
        self._code: dict[str, bytes] = {}
        self._probed: set[tuple[Path, ...]] = set()

    def add(self, group: int, snapshot: Snapshot) -> None:
        """Try the update on a group. Its objects are read only if its plugins change."""
        store = Store()
        store.load(snapshot.system_objects(PLUGIN_SET_LOCAL, CODE_LOCAL + PLUGIN_CODE_SLOTS))
        if (stored := read_plugin_set(store, snapshot.first_partition)) is None:
            return
        self._code |= read_code(store)
        if self._python:
            self._probe(stored)
            return
        running, old = PluginTable(), Declarations.unpack(stored.declarations)
        try:
            running = self._loader.load(stored, self._code).table
            old = declarations_of(running).with_history(old)
        except PluginLoadError:
            self.findings.stored_loads = False
        try:
            self._check(group, snapshot, stored, running, old)
        except PluginLoadError as error:
            self.findings.refusal = str(error)

    def _probe(self, stored: PluginSet) -> None:
        copies = [copy for pair in self._loader.staged(stored, self._code) for copy in pair if copy]
        copies += self._loader.staged_lenders(stored, self._code)
        if (folders := tuple(copy.manifest.folder for copy in copies)) not in self._probed:
            self._probed.add(folders)
            self.findings.stored_loads &= passes_probe(self._python, "plugins", folders)

    def _check(
        self, group: int, snapshot: Snapshot, stored: PluginSet, running: PluginTable, old: Declarations
    ) -> None:
        findings, loader, code = self.findings, self._loader, self._code
        configured = {plugin_name(each.path): each for each in self._config.plugins}
        folders = {name: each.path for name, each in configured.items() if each.in_group(group)}
        kept = stored
        for plugin in stored.plugins:
            is_deployed = plugin.name in configured or Path(plugin.chosen.folder).is_relative_to(self._game)
            if is_deployed and plugin.name not in folders:
                kept = kept.detached(plugin.name)
        findings.lacks_lender |= loader.without_unloadable_lenders(kept, code) != kept
        wanted = with_folders(self._with_attached(kept, folders), folders, loader, code, old)
        table = loader.load(wanted, code).table
        if wanted == kept:
            return
        findings.level = max([findings.level, *(level for level, _ in needed_features(table).values())])
        findings.lacks_lender |= not findings.stored_loads and lacks_migrations(old, table)
        load = BulkLoad()
        for _ in snapshot.read_into(load):
            pass
        store = load.finish()
        verdict = check_offline(store, stored, running, old, table)
        findings.impacts += verdict.impacts
        findings.resets += verdict.resets
        if not findings.stored_loads:
            self._check_start(kept, store)

    def _with_attached(self, plugin_set: PluginSet, folders: dict[str, Path]) -> PluginSet:
        for name, folder in folders.items():
            if plugin_set.find(name) is None:
                package = pack(folder)
                self._code[package.digest] = package.data
                version = Version("", package.digest, str(folder))
                plugin_set = plugin_set.attached(name, version, DEFAULT_HANDLER_TIMEOUT_MS)
        return plugin_set

    def _check_start(self, kept: PluginSet, store: Store) -> None:
        """The last resort attaches no plugin, and reads each from the directory that it had before."""
        folders = {each.name: Path(each.chosen.folder) for each in kept.plugins}
        for name, folder in folders.items():
            if folder.is_relative_to(self._game):
                folders[name] = self._config.file.parent / folder.relative_to(self._game)
        try:
            old = Declarations.unpack(kept.declarations)
            repaired = with_folders(kept, folders, self._loader, self._code, old)
            table = self._loader.load(repaired, self._code).table
            if self._config.auth.provider == "plugin":
                table.require_login()
            refuse_unattended(repaired, table, store)
        except PluginLoadError as error:
            self.findings.start_refusal = str(error)


def rehearse(request: Rehearsal) -> Findings:
    """Raises StorageError if the archive cannot be read."""
    with connect(request.dsn, "deploy", WHOLE_BOUNDS) as connection, storage_errors(request.dsn):
        groups = stored_groups(connection)
    with TemporaryDirectory() as folder:
        rehearser = Rehearser(request, Path(folder))
        for group in groups:
            # A session for each, because the server ends one that is idle during a long scan.
            with (
                closing(connect(request.dsn, "deploy", WHOLE_BOUNDS)) as connection,
                storage_errors(request.dsn),
            ):
                rehearser.add(group, Snapshot(connection, request.dsn, group))
    return rehearser.findings


def main() -> None:
    """Answer the request on standard input."""
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Rehearsal)
    with os.fdopen(os.dup(1), "wb") as reply, system.first_oom_victim():
        os.dup2(2, 1)  # what a plugin prints goes to standard error
        system.limit_library_threads()
        try:
            reply.write(msgspec.json.encode(rehearse(request)))
        except ConnServerError as error:
            print(error, file=sys.stderr, flush=True)
    os._exit(0)  # also ends threads that a plugin has started


if __name__ == "__main__":
    main()
