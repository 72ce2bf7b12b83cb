"""Sets, lists and removes the secrets that plugins read with `connserver.secret`.

A value is encrypted here, so no other process handles it in clear until a plugin asks for it. Each partition
group stores a copy. All requests are idempotent, so an interrupted operation can simply be repeated.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.cluster_secret import generate_secret
from connserver.admin.operations import Effect, Name, ignore, operation
from connserver.admin.polling import retry
from connserver.admin.roles import OPERATOR, VIEWER
from connserver.cluster.admin_api.base import AdminRecord, Request
from connserver.cluster.admin_api.plugins import ListSecrets, RemoveSecret, SecretRow, Secrets, SetSecret
from connserver.config import ClusterConfig, Locations, is_one_machine
from connserver.errors import ClusterError, OutcomeUnknown, Retryable
lazy from connserver.plugin.secret_cipher import encrypt, key_file

MAX_WRITES: Final = 5


class SecretChanged(AdminRecord):
    """A secret that was set or removed, and the number of groups that have the change."""

    name: str
    groups: int


@operation("secret.set", OPERATOR, Effect.CHANGES, in_console=False)
def set_secret(
    admin: Admin,
    name: Name,
    *,
    value: str,
    show: Callable[[str], None] = ignore,
    warn: Callable[[str], None] = ignore,
) -> SecretChanged:
    """Set or replace a secret. `warn` is called if a key file had to be created."""
    ciphertext = encrypt(_ensure_key_file(admin.config, warn), name, value)
    updated = time.time()
    results = _change_all_groups(admin, name, lambda group: SetSecret(group, name, ciphertext, updated), show)
    return SecretChanged(name, groups=len(results))


@operation("secret.remove", OPERATOR, Effect.CHANGES, in_console=False)
def remove_secret(admin: Admin, name: Name, *, show: Callable[[str], None] = ignore) -> SecretChanged:
    """Remove a secret. Raises ClusterError if no group has it."""
    results = _change_all_groups(admin, name, lambda group: RemoveSecret(group, name), show)
    if not any(result.removed for result in results):
        raise ClusterError(f"there is no secret {name}; see `cs-cluster secret list`")
    return SecretChanged(name, groups=len(results))


@operation("secret.list", VIEWER, Effect.READS, in_console=False)
def list_secrets(admin: Admin, *, show: Callable[[str], None] = ignore) -> Secrets:
    """List the secrets without their values. A secret on which the groups disagree has a `problem`."""
    listings = _call_all_groups(admin, ListSecrets, show)
    copies_by_name: dict[str, list[SecretRow]] = {}
    for listing in listings:
        for secret in listing.secrets:
            copies_by_name.setdefault(secret.name, []).append(secret)
    return Secrets([_merge(copies_by_name[name], len(listings)) for name in sorted(copies_by_name)])


def _merge(copies: Sequence[SecretRow], group_count: int) -> SecretRow:
    name = copies[0].name
    update_times = {copy.updated for copy in copies}
    problem = next((copy.problem for copy in copies if copy.problem), "")
    if len(copies) < group_count or len(update_times) > 1:
        problem = f"a change of {name} has not reached all partition groups. Set or remove it again"
    return SecretRow(name, max(update_times), problem)


def _ensure_key_file(config: ClusterConfig, warn: Callable[[str], None]) -> Path:
    """Return the file with the cluster secret, creating it if a single-machine cluster has none yet."""
    file = key_file(config)
    if any(file.resolve().is_relative_to(plugin.path.resolve()) for plugin in config.plugins):
        raise ClusterError(
            f"{file} is inside a plugin's directory, which is stored in the database; give the plugin a "
            "directory of its own, or set `cluster_secret_file` under [secrets] in local.toml"
        )
    if file.exists():
        return file
    if not is_one_machine(config.nodes):
        raise ClusterError(
            "plugin secrets are encrypted with the cluster secret, and this cluster runs without one. Run "
            "`cs-cluster keygen`, stop all nodes, copy cluster.secret to every machine and start them again"
        )
    generate_secret(file, Locations(config).owner)
    warn(f"Created {file}, the key for secrets. Keep a copy: backups do not contain it.")
    return file


def _change_all_groups[ResultT](
    admin: Admin, name: str, request_for: Callable[[int], Request[ResultT]], show: Callable[[str], None]
) -> list[ResultT]:
    """Change a secret until all groups agree, because two commands can reach them in different orders."""
    results: list[ResultT] = []
    for _ in range(MAX_WRITES):
        answers = _call_all_groups(admin, request_for, show)
        results = results or answers
        listings = _call_all_groups(admin, ListSecrets, ignore)
        if len({_update_time(listing, name) for listing in listings}) == 1:
            return results
    raise ClusterError(f"other commands keep changing the secret {name}; repeat this one afterwards")


def _update_time(listing: Secrets, name: str) -> float | None:
    return next((secret.updated for secret in listing.secrets if secret.name == name), None)


def _call_all_groups[ResultT](
    admin: Admin, request_for: Callable[[int], Request[ResultT]], show: Callable[[str], None]
) -> list[ResultT]:
    """Send a request to every group, including any that a split adds in the meantime."""
    results: dict[int, ResultT] = {}

    def call_all() -> None:
        for group in admin.groups:
            show(f"group {group + 1} of {len(admin.groups)}")
            # The first answer counts: a repeated removal finds nothing.
            results.setdefault(group, _call_through_failover(admin, request_for(group)))

    try:
        admin.with_stamp(call_all)
    except ClusterError as error:
        if not results or not request_for(0).command.mutates:
            raise
        raise ClusterError(
            f"{error}. Only {len(results)} of the partition groups have the change, so repeat this command"
        ) from None
    return list(results.values())


def _call_through_failover[ResultT](admin: Admin, request: Request[ResultT]) -> ResultT:
    return retry(admin.clock, lambda: admin.call(request), (Retryable, OutcomeUnknown), FAILOVER_TIMEOUT_S)
