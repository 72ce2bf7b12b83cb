"""Loads a backup on a machine without game data, for `up --from` and `restore FILE`."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from connserver.admin.backup.extract import extract_backup
from connserver.admin.backup.origin import describe_backup, known_origin
from connserver.admin.copies import UNSTATED, is_production_data
from connserver.admin.restore.journal import clear_staging, staged_backup
from connserver.admin.restore.local import RestoreResult
from connserver.admin.restore.new_game import (
    assembled_beside,
    is_loaded,
    load_new_game,
    remove_scratch,
)
from connserver.admin.restore.planning import Source, plan_restore
from connserver.admin.restore.preview import plan_text
from connserver.admin.restore.source import Selection, copy_backup, describe_moment
from connserver.cli.host.copies import stated_purpose
from connserver.cli.host.moments import can_ask
from connserver.cli.output import TerminalProgress, echo
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, ConfigError


class _Warnings(TerminalProgress):
    def say(self, line: str) -> None:
        self.clear()
        echo(line, err=True)


def preview_without_settings(cluster_file: Path, selection: Selection, *, as_json: bool) -> RestoreResult:
    """Print the part of the plan that needs no cluster.toml, because a dry run must not write one."""
    with (
        TerminalProgress(quiet=as_json) as progress,
        assembled_beside(cluster_file, selection, None, progress) as (file, fetched),
    ):
        origin = describe_backup(file).replace(str(file), "The backup")
    echo(describe_moment(fetched), err=as_json)
    echo(
        f"{origin} The rest of the plan needs the {cluster_file.name} that a restore writes.".strip(),
        err=as_json,
    )
    return RestoreResult(restored=False, moment=fetched.time)


def _can_state_purpose(cluster_file: Path) -> bool:
    """Whether anything could state the purpose, once the backup has supplied the missing settings."""
    has_settings = cluster_file.exists() or cluster_file.with_name("local.toml").exists()
    return has_settings or bool(os.environ.get("CS_RUNS_AS")) or can_ask()


def restore_new_game(
    cluster_file: Path,
    load_config: Callable[[], ClusterConfig],
    selection: Selection,
    leave_out: tuple[str, ...],
    *,
    check: Callable[[ClusterConfig], None],
    dry_run: bool,
    as_json: bool,
) -> tuple[ClusterConfig, RestoreResult]:
    """Print the plan, complete the game's directory, and load the data unless `check` raises an error."""
    if selection.is_local or selection.single_file():
        selection = replace(selection, source=str(Path(selection.source).absolute()))
    words = selection.source if selection.single_file() else str(selection)
    source: Source = selection
    remove_scratch(cluster_file)
    with TerminalProgress(quiet=as_json) as progress, ExitStack() as cleanup:
        try:
            config = load_config()
        except ConfigError:  # the backup may supply what is missing
            if dry_run:
                raise
            file, fetched = cleanup.enter_context(assembled_beside(cluster_file, selection, None, progress))
            if is_production_data(known_origin(file)) and not _can_state_purpose(cluster_file):
                raise ClusterError(UNSTATED) from None
            extract_backup(file, cluster_file, progress, adapt=True)
            source = partial(copy_backup, file, fetched)
            config = load_config()
        if is_loaded(config, words):
            echo(f"An earlier attempt has loaded {words}.", err=as_json)
            check(config)
            return config, RestoreResult(restored=True)
        plan = plan_restore(config, source, progress, leave_out, new_from=words)
        cleanup.close()  # the load may need the disk space
        cleanup.callback(clear_staging, config, plan.order.cluster_id)
        echo(plan_text(plan.preview), err=as_json)
        if not dry_run:
            order = replace(plan.order, purpose=stated_purpose(plan.order.purpose, config))
            if source is selection:
                extract_backup(
                    staged_backup(config, plan.order.cluster_id), cluster_file, progress, adapt=True
                )
            check(config)
            load_new_game(config, order, _Warnings())
    return config, RestoreResult(restored=not dry_run, moment=plan.order.moment, preview=plan.preview)
