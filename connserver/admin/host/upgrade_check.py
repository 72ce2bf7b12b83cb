"""Checks that this release can take over a running game, before an upgrade stops any process."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from connserver.admin.backup.write import wait_until_archived
from connserver.admin.client import Admin
from connserver.admin.host.database import existing_database
from connserver.admin.plugins.consent import Risks
from connserver.admin.plugins.rehearsal import Rehearsal, run_rehearsal
from connserver.cluster.findings import merged
from connserver.cluster.release import release
from connserver.config import ClusterConfig
from connserver.config.serialization import to_text
from connserver.errors import ClusterError
from partition.interface.rehearsal import Findings


def check_running_plugins(
    admin: Admin,
    config: ClusterConfig,
    *,
    account_name: str,
    environment: Mapping[str, str],
    directory: Path,
    allow_harm: bool,
) -> Findings:
    """Raise ClusterError if this release would refuse the running plugins, or read their data otherwise.

    The plugins are loaded as the next supervisor would load them: with its account, variables and directory.
    """
    with existing_database(admin.config) as dsn:  # `config` lacks a DSN that is in a file
        wait_until_archived(admin, dsn)
        request = Rehearsal(config=to_text(config), dsn=dsn, is_upgrade=not allow_harm)
        findings = run_rehearsal(
            request, account_name=account_name, environment=environment, directory=directory
        )
    if refusals := [*findings.stored_refusals, *filter(None, [findings.refusal])]:
        heading = f"version {release()} cannot run the game's plugins as they are"
        remedy = (
            "The line numbers are those of the running code. Correct it, reload it with `cs-cluster plugin "
            "reload`, and upgrade again, which may find more"
        )
        raise ClusterError("\n".join([f"{heading}, so nothing was changed:", *refusals, remedy]))
    risks = Risks(merged(findings.of_data))
    if risks.missing_flags():
        heading = f"version {release()} would read some game data differently, or break a client"
        remedy = "Correct that and upgrade again, or accept it with --allow-harm"
        raise ClusterError(
            "\n".join([f"{heading}, so nothing was changed:", *risks.describe_losses(), remedy])
        )
    return findings
