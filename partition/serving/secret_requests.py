"""Carries out `cs-cluster secret` on the primary worker of one group."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final

from connserver.cluster.arguments import Arguments, argument
from connserver.cluster.feature_levels import Level
from connserver.plugin.secrets import MAX_SECRET_BYTES, NAME_RULE, is_secret_name
from connserver.protocol.records import Meta
from partition.group.administration.plugin_secrets import EncryptedSecret
from partition.group.group import Group

_Ciphertext = Annotated[bytes, Meta(max_length=2 * MAX_SECRET_BYTES)]


def _set(group: Group, arguments: Arguments, now: float) -> Any:
    if group.dispatcher.level < Level.PRIVACY:
        raise ValueError("secrets can be set when the upgrade is finished: run `cs-cluster upgrade --finish`")
    ciphertext = argument(arguments, "ciphertext", _Ciphertext, "an encrypted secret")
    updated = argument(arguments, "updated", float, "a time in Unix seconds")
    group.set_time(now)
    group.secrets.set(_name(arguments), EncryptedSecret(ciphertext, updated))
    return {}


def _remove(group: Group, arguments: Arguments, now: float) -> Any:
    group.set_time(now)
    return {"removed": group.secrets.remove(_name(arguments))}


def _list(group: Group, arguments: Arguments, now: float) -> Any:
    return {"secrets": group.secrets.describe()}


def _name(arguments: Arguments) -> str:
    name: str = argument(arguments, "name", str, "the name of a secret")
    if not is_secret_name(name):
        raise ValueError(f"`name` cannot be the name of a secret: {NAME_RULE}")
    return name


SECRET_COMMANDS: Final[dict[str, Callable[[Group, Arguments, float], Any]]] = {
    "worker.secret.set": _set,
    "worker.secret.remove": _remove,
    "worker.secret.list": _list,
}
