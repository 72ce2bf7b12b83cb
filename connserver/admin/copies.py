"""Tells a *copy* of a game, such as a laptop or a staging server, from production.

Both run the same cluster.toml, but a copy uses neither `[backup] copy_to` nor `[alerts]`. `runs_as` in
local.toml decides. Without it, a machine that overrides the game's domain is a copy.

A copy that has restored production's data is a *rehearsal*. That data has real players' addresses, orders and
pending jobs, so its workers are also isolated (`connserver.config.rehearsals`). The purpose of game data
from elsewhere is never inferred: `runs_as`, a system service or the operator states it, and it is stored.

Invariant: an upgrade never ends a machine's off-site backups, alerts, mail or jobs.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from connserver.config import ClusterConfig
from connserver.config.active_settings import stored_settings
from connserver.config.rehearsals import Purpose, read_purpose, store_purpose
from connserver.config.service_unit import SYSTEM_UNITS, UNIT_PREFIX
from connserver.config.shared import with_shared
from connserver.util.files import replace_file

if TYPE_CHECKING:
    from connserver.admin.backup.attachments import Origin

DETECTION_FILE: Final = "detects-copies"
"""Exists in the state directory unless the machine is exempt; see `_is_exempt`."""
RESTORED_FILE: Final = "restored-from-server"
"""A stored state directory can have this in place of a purpose. It has restored another server's data."""
UNSTATED: Final = (
    "this game data comes from elsewhere, so it could be a rehearsal or a recovery. Repeat the command with "
    'CS_RUNS_AS=copy or CS_RUNS_AS=production, or write runs_as = "copy" or "production" into local.toml'
)


def is_copy(config: ClusterConfig) -> bool:
    """Whether this machine must keep out of production's off-site backups, alerts and heartbeats."""
    if config.local.runs_as:
        return config.local.runs_as == "copy"
    return bool(_evidence(config)) and not _is_exempt(config)


def serves_other_domain(config: ClusterConfig, domain: str) -> bool:
    """Whether this machine may be a staging server for the game at `domain`, with its own cluster.toml."""
    if config.local.runs_as == "production" or not domain:
        return False
    return config.https.domain not in ("", domain)


def copy_notice(config: ClusterConfig) -> str:
    """Tell the operator that this machine is a copy, or may be one. Returns "" if that changes nothing."""
    if notice := isolation_notice(config):
        return notice
    if not _sends(config) or config.local.runs_as == "production":
        return ""
    reason = _reason(config)
    if is_copy(config):
        return (
            f"This machine runs a copy of {config.cluster.name}, because {reason}. It sends no off-site "
            'backups, alerts or heartbeats. If it is production, write runs_as = "production" into local.toml'
        )
    if not reason:
        return ""
    return (
        f"This machine may run a copy of {config.cluster.name}, because {reason}, but it uses production's "
        '[backup] and [alerts] as before the upgrade. Write runs_as = "copy" or "production" into local.toml'
    )


def isolation_notice(config: ClusterConfig) -> str:
    """Tell the operator that this machine's workers are isolated, or return ""."""
    effects = "sends no mail, calls no store and runs no durable jobs"
    if config.local.external_calls is False:
        return f"This machine {effects}, because local.toml has external_calls = false"
    if config.local.external_calls or _settled_purpose(config) is not Purpose.REHEARSAL:
        return ""
    domain = config.https.domain
    domain_warning = ""
    if domain and not config.local.runs_as and not config.local.is_service:
        domain_warning = f'{domain} leads to the live game; to play here, set domain = "" in local.toml. '
    return (
        f"This machine runs a REHEARSAL of {config.cluster.name}, because {_reason(config)}. It {effects}, "
        f"and sends no off-site backups, alerts or heartbeats. {domain_warning}If it is production, write "
        'runs_as = "production" into local.toml, and run `cs-cluster apply`, or restart it without CS_RUNS_AS'
    )


def is_production_data(origin: Origin | None) -> bool:
    """Whether a backup may have real players, unlike the own data of a staging server or a developer."""
    return origin is None or origin.is_isolated or not origin.is_copy


def purpose_of(config: ClusterConfig, origin: Origin | None, *, is_own: bool) -> Purpose:
    """Return what restored data is for: NONE if nothing changes, and UNDECIDED if nobody has stated it.

    It `is_own` if it is this machine's present game data, or an ancestor of that.
    """
    if not is_production_data(origin):
        return Purpose.NONE
    if config.local.open_login:
        return Purpose.REHEARSAL
    if is_copy(config):
        # A new machine with another domain could as well be the replacement of a lost server.
        has_purpose = config.local.runs_as or read_purpose(config) or _has_started(config)
        return Purpose.REHEARSAL if has_purpose else Purpose.UNDECIDED
    if is_declared_production(config):
        return Purpose.PRODUCTION
    return Purpose.NONE if is_own else Purpose.UNDECIDED


def is_declared_production(config: ClusterConfig) -> bool:
    """For a machine that is no copy: whether that was stated, rather than assumed for lack of an answer."""
    return _claims_production(config) or read_purpose(config) is Purpose.PRODUCTION


def _claims_production(config: ClusterConfig) -> bool:
    """For a machine that is no copy: whether `runs_as` or a system service says that it is production."""
    return bool(config.local.runs_as) or config.local.is_service


def is_undecided(config: ClusterConfig) -> bool:
    """Whether only the operator knows if the restored game data is for a rehearsal."""
    return read_purpose(config) is Purpose.UNDECIDED and not _settled_purpose(config)


def _settled_purpose(config: ClusterConfig) -> Purpose:
    """The purpose after a start with these settings."""
    purpose = read_purpose(config)
    if purpose not in (Purpose.REHEARSAL, Purpose.UNDECIDED):
        return purpose
    if is_copy(config):
        return Purpose.REHEARSAL
    if _claims_production(config):
        return Purpose.PRODUCTION
    return Purpose.REHEARSAL if config.local.open_login else Purpose.NONE


def enable_detection(config: ClusterConfig) -> None:
    """End a rehearsal or an exemption that is over. Call this before a start stores its settings."""
    if (purpose := _settled_purpose(config)) is not read_purpose(config):
        store_purpose(config, purpose)
    if config.local.open_login:
        return  # a run of `dev` does not end an exemption
    if _evidence(config) and _is_exempt(config):
        return  # detection would end the backups and alerts that this machine sent before its upgrade
    with suppress(OSError):  # a full disk must not prevent the start
        replace_file(_folder(config) / DETECTION_FILE, "")


def is_service(config: ClusterConfig) -> bool:
    """Whether this machine has a system service for the game. Its account may be unable to read the unit."""
    return config.local.is_service or os.path.lexists(
        SYSTEM_UNITS / f"{UNIT_PREFIX}{config.cluster.name}.service"
    )


def _reason(config: ClusterConfig) -> str:
    return "`runs_as` says so" if config.local.runs_as else _evidence(config)


def _evidence(config: ClusterConfig) -> str:
    """Why this machine looks like a copy, or "". A domain that only the machine sets is no evidence."""
    shared = dict(config.local.replaced).get("https.domain")
    if shared and shared != config.https.domain:
        return f"local.toml or CS_DOMAIN overrides the domain {shared}"
    if read_purpose(config) is Purpose.REHEARSAL and not config.local.is_service:
        return "it has restored the data of a game that runs elsewhere, and is not a system service"
    is_restored = os.path.lexists(_folder(config) / RESTORED_FILE)
    if is_restored and not config.https.domain and not is_service(config):
        return "it has restored another server's data, and is not a system service itself"
    return ""


def _has_started(config: ClusterConfig) -> bool:
    return os.path.lexists(_folder(config) / DETECTION_FILE)


def _is_exempt(config: ClusterConfig) -> bool:
    """Whether this machine sent backups or alerts under a release up to 0.6.0, which knew no copies."""
    if _has_started(config) or read_purpose(config) is Purpose.REHEARSAL:
        return False
    for node in config.host_nodes:
        stored = stored_settings(_folder(config) / node.name)
        text = stored.text or stored.file
        if text and _sends(with_shared(config, text)):
            return True
    return False


def _sends(config: ClusterConfig) -> bool:
    return bool(config.backup.copy_to or config.alerts.files)


def _folder(config: ClusterConfig) -> Path:
    return config.local.state_dir / config.cluster.name
