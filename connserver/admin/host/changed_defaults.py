"""Finds the defaults that differ from those of 0.9.0 and affect a running game, before it is upgraded. Pure.

Invariant: 0.9.0 accepts every edit that is advised here, and gives it the same meaning.
"""

from __future__ import annotations

from collections.abc import Iterator

from connserver.cluster.release import release
from connserver.config import ClusterConfig
from connserver.config.schema import ANY_AUDIENCE
from connserver.errors import ClusterError


def check_changed_defaults(
    running: ClusterConfig, new: ClusterConfig, *, has_plugins: bool, has_login_handler: bool = False
) -> list[str]:
    """Return a note for each default that changes. Raises ClusterError if one could keep players out."""
    if running.local.has_all_opt_outs:  # the running release has these defaults already
        return []
    if edits := list(_needed_edits(running, new, has_plugins, has_login_handler)):
        heading = f"version {release()} needs edits in {new.file.name}, so nothing was changed:"
        remedy = "Edit the file on every machine, and try again"
        raise ClusterError("\n".join([heading, *edits, remedy]))
    return list(_notes(running, new))


def _needed_edits(
    running: ClusterConfig, new: ClusterConfig, has_plugins: bool, has_login_handler: bool
) -> Iterator[str]:
    if has_plugins and running.rooms.open and new.rooms.open is None:  # only the clients' code could tell
        yield (
            "Rooms that no plugin declares will be closed to clients. Under [rooms], write open = true if "
            "your clients join or send to such rooms by themselves, and otherwise open = false."
        )
    if has_login_handler and new.auth.provider == "anonymous":
        yield (
            "The plugin's login handler, which is skipped so far, will decide every login. Check that your "
            'clients send what it needs, and write provider = "plugin" under [auth]; or remove the handler.'
        )
    if new.auth.provider in ("hmac", "jwt") and new.auth.jwt_audience is None:  # only the tokens could tell
        yield (
            "Tokens that have an `aud` will be refused. Under [auth], set jwt_audience to the `aud` of your "
            'tokens. If they have none, write jwt_audience = "", and remove it once the upgrade is finished.'
        )
    if new.auth.jwt_audience == ANY_AUDIENCE:
        yield (
            'Nodes of 0.9.0 take jwt_audience = "*" literally, and would refuse every token. Write '
            'jwt_audience = "" until the upgrade is finished.'
        )


def _notes(running: ClusterConfig, new: ClusterConfig) -> Iterator[str]:
    if running.replication.durability == "process" and new.replication.durability == "power":
        yield (
            "Commits will wait for the disk, which lowers the peak throughput. To keep the former default, "
            'write durability = "process" under [replication].'
        )
    if not running.backup.every_hours and new.backup.every_hours:
        yield (
            "This machine will take scheduled backups, which need disk space, and expire old ones. To keep "
            "the former default, write every_hours = 0 under [backup]."
        )
    has_tokens = new.auth.provider in ("hmac", "jwt")
    if has_tokens and not running.auth.jwt_roles_expire and new.auth.jwt_roles_expire:
        yield (
            "Roles will end with the token that granted them, unless the client renews it. To keep the "
            "former default, write jwt_roles_expire = false under [auth]."
        )
