"""The handlers behind `cs-cluster secret`, which run on the primary worker of each group."""

from __future__ import annotations

from typing import Final

from connserver.cluster.admin_api.base import Empty, Handler
from connserver.cluster.admin_api.plugins import ListSecrets, RemoveSecret, SecretRemoved, Secrets, SetSecret
from connserver.plugin.secrets import NAME_RULE, is_secret_name
from partition.features.administration.plugin_secrets import EncryptedSecret
from partition.group import Group


def _set_secret(request: SetSecret, group: Group, now: float) -> Empty:
    _check_name(request.name)
    group.set_time(now)
    group.secrets.set(request.name, EncryptedSecret(request.ciphertext, request.updated))
    return Empty()


def _remove_secret(request: RemoveSecret, group: Group, now: float) -> SecretRemoved:
    _check_name(request.name)
    group.set_time(now)
    return SecretRemoved(group.secrets.remove(request.name))


def _list_secrets(request: ListSecrets, group: Group, now: float) -> Secrets:
    return Secrets(group.secrets.describe())


def _check_name(name: str) -> None:
    if not is_secret_name(name):
        raise ValueError(f"`name` is not a valid secret name: {NAME_RULE}")


HANDLERS: Final[tuple[Handler[[Group, float]], ...]] = (
    SetSecret.handled_by(_set_secret),
    RemoveSecret.handled_by(_remove_secret),
    ListSecrets.handled_by(_list_secrets),
)
