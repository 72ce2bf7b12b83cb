"""Finds the facts on which the order of an update depends, and refuses one that the game data forbids."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from connserver.admin.backup.write import wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.order import Facts
from connserver.admin.deploy.server.convergence import is_served, plugin_changes, read_plugins
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.host import service
from connserver.admin.host.changed_defaults import check_changed_defaults
from connserver.admin.host.checks.retired_levels import host_level, no_way_back
from connserver.admin.host.database import existing_database, is_archive_elsewhere, is_running
from connserver.admin.host.libraries import declaring_folders
from connserver.admin.host.rolling import try_status
from connserver.admin.host.settings import on_this_host, refuse_full_stop
from connserver.admin.plugins.change import Change
from connserver.admin.plugins.consent import UNCHANGED, YES, Risks
from connserver.admin.plugins.folders import pack_folder
from connserver.admin.plugins.rehearsal import Rehearsal, passes_probe, run_rehearsal
from connserver.admin.plugins.rollout import roll_out
from connserver.admin.polling import until
from connserver.admin.restore.journal import refuse_during_restore
from connserver.cluster.feature_levels import KNOWN, OLDEST, refuse_retired_level
from connserver.cluster.findings import merged
from connserver.config import ClusterConfig, Locations, is_one_machine, load_cluster
from connserver.config.differences import differences
from connserver.config.serialization import from_text, to_text
from connserver.config.service_unit import ServiceUnit
from connserver.errors import ClusterError, ConnServerError
from connserver.plugin.requirements import Requirements, installed_version, requirements_of
from connserver.supervisor.interface.settings import read_settings
from partition.interface.rehearsal import Findings

ANSWER_TIMEOUT_S: Final = 20.0


def is_service_running(game: GameDirectory) -> bool:
    """Whether commands reach the service, which they do not if it keeps crashing or has invalid settings."""
    with suppress(ConnServerError):
        config = load_cluster(game.path / SETTINGS)
        with Admin(config, Locations(config), lazy=True) as admin:
            has_settled = until(
                admin.clock, lambda: not is_running(config) or try_status(admin), ANSWER_TIMEOUT_S
            )
        return bool(has_settled) and is_running(config)
    return False


def feature_level(config: ClusterConfig) -> int:
    """The level of this machine's nodes."""
    return host_level(config) or KNOWN


def find_facts(game: GameDirectory, unit: ServiceUnit) -> Facts:
    """Raises ClusterError if the staged game cannot follow the running one."""
    with game.with_own_files():
        config = load_cluster(game.staged / SETTINGS)
        refuse_during_restore(config)
        if feature_level(config) > KNOWN:
            raise ClusterError(
                "the server has finished an upgrade to a later ConnServer; deploy with that one"
            )
        facts = Facts(
            machines=1 if is_one_machine(config.nodes) else len({node.host for node in config.nodes}),
            nodes=len(config.nodes),
            is_running=is_service_running(game),
            changes_environment=unit.python != Path(sys.executable),
        )
        if facts.is_running:
            refuse_retired_level(feature_level(config))
            facts = _with_settings(facts, game, config, unit)
            changes = plugin_changes(config, game.path, *read_plugins(config))
            if not facts.changes_environment and len(changes) < 2:
                return facts  # a single change is checked as it is made
        elif warning := no_way_back(config):
            print(f"Note: {warning}")
            facts = replace(facts, raises_level=True, reaches_archive=not is_archive_elsewhere(config))
        print("Checking the plugins against the game data")
        try:
            findings = rehearse_game(game, config, unit.account)
        except ConnServerError as error:
            if facts.raises_level and facts.reaches_archive:
                raise  # if the plugins failed after the start, the previous release could not return
            if facts.changes_environment and is_served(config):
                raise
            print(f"  Skipped, since this deployment may be the repair: {error}")
            return facts
        return _with_findings(facts, findings, game, config, unit.python)


def _with_settings(facts: Facts, game: GameDirectory, config: ClusterConfig, unit: ServiceUnit) -> Facts:
    running = next(iter(read_settings(Locations(config).cluster_dir).values()))
    in_place = on_this_host(from_text(to_text(config).replace(str(game.staged), str(game.path))), running)
    changes = differences(running, in_place)
    refuse_full_stop(changes)
    for note in check_changed_defaults(running, in_place, has_plugins=bool(config.plugins)):
        print(f"Note: {note}")
    return replace(
        facts,
        changes_settings=bool(changes),
        changes_unit=service.unit(running, unit.account) != service.unit(in_place, unit.account),
        adds_login=config.auth.provider == "plugin" and running.auth.provider != "plugin",
    )


def _with_findings(
    facts: Facts, findings: Findings, game: GameDirectory, config: ClusterConfig, old: Path
) -> Facts:
    # Handlers can import a library later, so it is not enough that the plugins load.
    declared = Requirements(declaring_folders(game.path)).named
    facts = replace(
        facts,
        needs_finish=findings.level > max(feature_level(config), OLDEST),
        old_runs_in_new=findings.stored_loads and all(installed_version(each.name) for _, each in declared),
    )
    if not facts.old_runs_in_new:
        facts = replace(
            facts,
            new_runs_in_old=not facts.needs_finish and _runs_plugins(old, config),
            old_reads_settings=passes_probe(old, "settings", [config.file]),
        )
    if not findings.new_loads and feature_level(config) < KNOWN:
        raise ClusterError(findings.refusal.replace(f"{game.staged}/", "").replace(f"{game.path}/", ""))
    is_live = facts.is_running and facts.new_runs_in_old
    has_objection = findings.lacks_migration_source or bool(findings.refusal)
    if is_live and has_objection and not findings.stored_loads:
        # The rehearsal could not load the stored versions, so its objection may not hold in the workers.
        _check_in_workers(game, config)
        return replace(facts, may_keep_environment=True)
    if refusal := findings.refusal.removesuffix(UNCHANGED):
        if findings.lacks_migration_source:
            refusal += (
                ". The version that has the migrations back does not load with the new libraries, so declare "
                "them in this version too"
            )
        raise ClusterError(refusal.replace(f"{game.staged}/", ""))
    require_flags(game, Risks(merged(findings.of_data)))
    for note in findings.notes:
        print(f"Note: {note}")
    if findings.start_refusal and not is_live:
        raise ClusterError(
            f"the new libraries need a stop, after which the game would not start: {findings.start_refusal}\n"
            "Use a separate deployment to add or move plugins, to change the login, or to delete or harm data"
        )
    return facts


def _runs_plugins(python: Path, config: ClusterConfig) -> bool:
    """Whether an environment has the libraries of the plugins in `config`, and can load them."""
    libraries = (each.name for _, each in requirements_of(config).named)
    if not passes_probe(python, "libraries", libraries):
        return False
    return passes_probe(python, "plugins", (plugin.path for plugin in config.plugins))


def _check_in_workers(game: GameDirectory, config: ClusterConfig) -> None:
    """Make a dry run of each plugin's reload, since only workers have the migrations back."""
    with Admin(config, Locations(config)) as admin:
        for each in plugin_changes(config, game.path, *read_plugins(config)):
            if each.action in ("reload", "rollback"):
                package = pack_folder(each.folder) if each.action == "reload" else None
                change = Change(
                    action=each.action,
                    name=each.name,
                    package=package,
                    folder=str(each.folder),
                    allow_harm=game.manifest.allow_harm,
                )
                require_flags(game, Risks(roll_out(admin, change, each.groups, dry_run=True).findings))


def require_flags(game: GameDirectory, risks: Risks) -> None:
    """Raise ClusterError unless the deployment has the flags that accept these risks."""
    if flags := risks.missing_flags(yes=game.manifest.allow_deletion, allow_harm=game.manifest.allow_harm):
        options = " ".join(flags).replace(YES, "--allow-deletion")
        raise ClusterError("\n".join([*risks.describe_losses(), f"To accept that, deploy with {options}"]))


def rehearse_game(
    game: GameDirectory, config: ClusterConfig, account_name: str, python: Path | None = None
) -> Findings:
    """See `Rehearsal`. Raises ClusterError or StorageError if it gives no result."""
    with existing_database(config) as dsn:
        if is_served(config):
            with Admin(config, Locations(config)) as admin:
                wait_until_archived(admin, dsn)
        request = Rehearsal(
            config=to_text(config),
            dsn=dsn,
            game=str(game.path.resolve()),
            python=str(python or ""),
            is_upgrade=feature_level(config) < KNOWN,
        )
        return run_rehearsal(request, account_name=account_name, environment={"PATH": os.defpath})
