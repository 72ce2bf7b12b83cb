"""`cs-cluster keygen`: creates and changes the secret with which the machines of a cluster connect."""

from __future__ import annotations

import os
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from connserver import system
from connserver.cli.output import echo, json_option, print_json
from connserver.errors import ClusterError

HEAD: Final = """\
# The secret of a ConnServer cluster. It encrypts the connections between the machines, and only processes
# that have it can connect. All machines need the same file; keep it private.
# It also decrypts the secrets of plugins, so keep a copy for restoring backups.
# Each line is a secret. Processes use the first one, and accept all of them while it is being changed.
"""


@click.command("keygen")
@click.argument("file", type=click.Path(dir_okay=False), required=False)
@click.option("--rotate", is_flag=True, help="Start a rotation: add a new secret and keep the old one.")
@click.option("--finish", is_flag=True, help="Finish a rotation: remove the old secret.")
@json_option
@click.pass_context
def keygen_command(
    context: click.Context, file: str | None, rotate: bool, finish: bool, as_json: bool
) -> None:
    """Create or rotate the secret of a cluster that spans several machines.

    The secret encrypts the connections between machines. It is written to cluster.secret, next to
    cluster.toml; copy that file to every machine.

    To rotate the secret without downtime, run with --rotate, copy the file, and restart the machines one at a
    time. Then run with --finish and copy the file again.

    \b
    Examples:
      cs-cluster keygen
      cs-cluster keygen --rotate
      cs-cluster keygen --finish
    """
    from connserver.config import find_secret_file
    from connserver.transport.security import read_secrets, retired_keys, storage_key

    if rotate and finish:
        raise click.UsageError("--rotate begins a change and --finish ends it; give one of them")
    path = find_secret_file(Path(file or context.find_root().obj["cluster"]))
    if not rotate and not finish:
        kept = [secrets.token_urlsafe(32)]
        create(path, kept)
        steps = "Copy it to all machines, beside cluster.toml, and start each with `cs-cluster up`."
    elif rotate:
        old = read_secrets(path)
        if len(old) > 1:
            raise ClusterError(f"{path} has {len(old)} secrets: end the last change with --finish first")
        kept = [secrets.token_urlsafe(32), *old]
        replace(path, kept, retired_keys(path))
        steps = (
            "Copy it to all machines. Then restart them one after the other, and run "
            "`cs-cluster keygen --finish`."
        )
    else:
        newest, *old = read_secrets(path)
        kept = [newest]
        replace(path, kept, [*map(storage_key, old), *retired_keys(path)])
        steps = "Copy it to all machines."
    if as_json:
        print_json({"file": str(path), "secrets": len(kept)})
    else:
        echo(f"{path} has {'a new secret' if not finish else 'only the new secret'}. {steps}")


def create(path: Path, kept: Sequence[str], retired: Sequence[bytes] = ()) -> None:
    """Write a new secret file that only this user can read; ClusterError if there is one.

    `retired`: see `connserver.transport.security.retired_keys`.
    """
    from connserver.transport.security import RETIRED

    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except FileExistsError:
        raise ClusterError(
            f"{path} exists already. Copy it to the other machines, or change the secret with --rotate"
        ) from None
    except OSError as error:
        raise ClusterError(f"{path} cannot be created: {error.strerror}") from None
    with os.fdopen(descriptor, "w", encoding="ascii") as stream:
        stream.write(HEAD + "".join(f"{secret}\n" for secret in kept))
        stream.writelines(f"{RETIRED}{key.hex()}\n" for key in retired)
        stream.flush()
        system.fsync(stream.fileno())


def replace(path: Path, kept: Sequence[str], retired: Sequence[bytes] = ()) -> None:
    """Replace the content of a secret file at once, so that a running process never reads a part of it."""
    path = path.resolve()
    new = path.with_name(f".{path.name}.{os.getpid()}")
    create(new, kept, retired)
    try:
        found = path.stat()
        os.chown(new, found.st_uid, found.st_gid)
        new.chmod(found.st_mode & 0o777)
        new.replace(path)
    except OSError as error:
        new.unlink()
        raise ClusterError(f"{path} cannot be replaced: {error.strerror}") from None
