"""Saves the one restore point of a deployment, which all its plugin changes share."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import sha256

from connserver.admin.backup.marks import latest_mark, save_mark
from connserver.admin.backup.names import DEPLOY, Mark, MarkedChange
from connserver.admin.backup.targets import mark_name
from connserver.admin.client import Admin
from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.server.commands import IndentedProgress
from connserver.admin.deploy.server.convergence import PendingChange, plugin_changes, read_plugins
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.plugins.change import GroupPlugin
from connserver.cluster.admin_api.plugins import PluginRow, WorkerPlugin
from connserver.cluster.plugin_changes import DIGEST_CHARS
from connserver.config import ClusterConfig, Locations
from connserver.config.load import load_for_other_host
from connserver.config.plugin_manifest import read_manifest
from connserver.errors import ConnServerError
from connserver.plugin.package import folder_digest


def mark_deployment(game: GameDirectory, config: ClusterConfig, *, may_resume: bool) -> str:
    """Return the mark's name, or "" without backups. A resumed deployment keeps its first mark."""
    # The path of an environment depends on its libraries, and is the same on every machine.
    content = repr([sys.executable, *sorted(game.manifest.files.items())])
    identity = MarkedChange(DEPLOY, "", "", "", "", sha256(content.encode()).hexdigest()[:DIGEST_CHARS])
    changes = [identity]
    with suppress(ConnServerError, OSError):  # this deployment may be the repair
        running, groups = read_plugins(config)
        staged = load_for_other_host(game.staged / SETTINGS)
        for pending in plugin_changes(staged, game.path, running, groups):
            changes += _marked(pending, running)
        latest = latest_mark(config) if may_resume else None
        if latest and identity in latest.changes and _has_taken_effect(latest, running):
            return mark_name(latest)
    progress = IndentedProgress()
    with Admin(config, Locations(config), lazy=True) as admin:
        marked = save_mark(admin, DEPLOY, changes, progress.show)
    if marked.problem:
        progress.say(f"Warning: {marked.problem}.")
    return marked.name


def _marked(pending: PendingChange, running: Sequence[GroupPlugin | WorkerPlugin]) -> Iterator[MarkedChange]:
    """Yield a change for each version that is replaced."""
    new = ("", "")
    if pending.action != "detach":
        new = read_manifest(pending.folder, built=False).version, folder_digest(pending.folder)
    rows = [row for row in running if row.name == pending.name and row.group in pending.groups]
    for former in {(row.version, row.digest) for row in rows} or {("", "")}:
        yield MarkedChange(pending.action, pending.name, *former, *new)


def _has_taken_effect(mark: Mark, running: Sequence[PluginRow]) -> bool:
    """Whether any group has one of the mark's changes. Otherwise a new mark loses less game data."""
    code = {(row.name, row.digest[:DIGEST_CHARS]) for row in running}
    has_new_code = any((each.plugin, each.digest) in code for each in mark.changes)
    detached = {(each.plugin, each.was_digest) for each in mark.changes if each.action == "detach"}
    return has_new_code or not detached <= code
