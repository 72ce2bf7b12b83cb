"""Makes sure that the account that runs the cluster can read the secret files that root has configured."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Callable, Collection
from pathlib import Path

from connserver import system
from connserver.admin.output_files import write_errors
from connserver.config import ClusterConfig
from connserver.config.secret_files import secret_files
from connserver.errors import ClusterError
from connserver.util.accounts import acting_as, name_of
from connserver.util.files import Owner, give_file, resolve


def existing_secrets(config: ClusterConfig) -> set[Path]:
    """Return the existing secrets and certificates that the processes of this host read."""
    from connserver.plugin.secret_cipher import key_file

    return set(filter(os.path.exists, (key_file(config), *secret_files(config))))


def access_problem(files: Collection[Path], owner: Owner) -> str:
    """Say which of the files the cluster's account cannot read, or return ""."""
    if not (unreadable := _unreadable(files, owner)):
        return ""
    commands = ", ".join(f"`{shlex.join(words)}`" for words in _granting_commands(unreadable, owner))
    paths = shlex.join(map(str, unreadable))
    return f"the account {name_of(owner)}, which runs the cluster, cannot read {paths}; run {commands}"


def renewal_problem(config: ClusterConfig, owner: Owner) -> str:
    """Warn if the account can read certbot's key only as its owner, which ends with the next renewal."""
    key = config.gateway.tls_key_file
    if key is None or not _is_certbots(key) or owner.uid == 0:
        return ""
    status = key.stat()
    if status.st_uid != owner.uid:
        return ""
    if resolve(key).parent.stat().st_uid == owner.uid:
        return ""  # the account runs certbot itself, and so owns the next key too
    if status.st_gid == owner.gid and status.st_mode & stat.S_IRGRP:
        return ""  # the next key gets the same group
    commands = ", ".join(
        f"`{shlex.join(words)}`" for words in (["chown", "root", str(key)], *_group_commands(key, owner))
    )
    return f"after certbot's next renewal, the account {name_of(owner)} cannot read {key}; run {commands}"


def _is_certbots(file: Path) -> bool:
    return file.parent.parent.name == "live" and file.is_symlink()


def _group_commands(file: Path, owner: Owner) -> list[list[str]]:
    """A key that certbot renews belongs to root again, but has the group and group mode of the last one."""
    return [["chgrp", str(owner.gid), str(file)], ["chmod", "g+r", str(file)]]


def _granting_commands(files: Collection[Path], owner: Owner) -> list[list[str]]:
    commands: list[list[str]] = []
    directories: set[Path] = set()
    for file in files:
        directories.update(file.parents, file.resolve().parents)
        if file.stat().st_mode & stat.S_IROTH:
            continue  # only a directory is in the way
        if _is_certbots(file):
            commands += _group_commands(file, owner)
        else:
            commands.append(["chown", name_of(owner), str(file)])
    closed = sorted(str(path) for path in directories if not _can_enter(path.stat(), owner))
    if closed:
        commands.append(["chmod", "o+x", *closed])
    return commands


def _can_enter(directory: os.stat_result, owner: Owner) -> bool:
    if directory.st_uid == owner.uid:
        return bool(directory.st_mode & stat.S_IXUSR)
    if directory.st_gid == owner.gid:
        return bool(directory.st_mode & stat.S_IXGRP)
    return bool(directory.st_mode & stat.S_IXOTH)


def require_access(files: Collection[Path], owner: Owner) -> None:
    """Raise ClusterError unless the cluster's account can read the files."""
    if problem := access_problem(files, owner):
        raise ClusterError(problem)


def hand_over_secrets(config: ClusterConfig, owner: Owner, say: Callable[[str], None]) -> None:
    """Give an account the secrets in the game's directory that it cannot read.

    Files elsewhere keep their owner, because other programs may use them.
    """
    for file in _unreadable(existing_secrets(config), owner):
        with write_errors(file):
            real = resolve(file)
            if not real.is_relative_to(resolve(config.file.parent)):
                continue
            if give_file(real, owner):
                say(f"{file} now belongs to {name_of(owner)}")


def _unreadable(files: Collection[Path], owner: Owner) -> list[Path]:
    if not files or owner.uid == system.user_id():
        return []
    paths = sorted(file.absolute() for file in files)
    with acting_as(owner):
        return [path for path in paths if not system.may_access(path, os.R_OK)]
