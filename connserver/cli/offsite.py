"""Asks where the backups of a game are to be copied, before it is deployed, and runs rclone."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Final

import click

from connserver.admin.backup.rclone import find_rclone
from connserver.admin.backup.remote_copy import RemoteCopy
from connserver.admin.deploy import offsite
from connserver.admin.output_files import save
from connserver.cli.host.deletions import is_attended
from connserver.cli.output import TerminalProgress, echo
from connserver.config import BackupConfig, ClusterConfig
from connserver.errors import ClusterError

NO_COPY: Final = "none"


@click.command("rclone", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def rclone_command(arguments: tuple[str, ...]) -> int:
    """Run the rclone that copies backups, and download it if necessary.

    \b
    Examples:
      cs-cluster rclone config --config rclone.secret
    """
    status = subprocess.run([_find_rclone(), *arguments], check=False).returncode
    named = re.search(r"\0--config[=\0]([^\0]+)", "\0".join(arguments))
    if not status and named and arguments[0] == "config":
        _pin_host_keys(Path(named[1]).absolute())
    return status


def _pin_host_keys(file: Path) -> None:
    text = file.read_text("utf-8", "replace") if file.is_file() else ""
    for name in re.findall(r"^\[(.+)\]", text, re.MULTILINE):
        try:
            RemoteCopy(BackupConfig(copy_to=f"{name}:", rclone_config_file=file), file.parent).environment()
        except ClusterError as error:  # only the game's server may reach it, and then pins the key
            echo(f"Note: {error}", err=True)


def _find_rclone() -> str:
    with TerminalProgress() as progress:
        return find_rclone(show=progress.show, retry_s=0)


def require_destination(config: ClusterConfig, *, yes: bool, dry_run: bool = False) -> bool:
    """Make the owner choose a destination or none. Returns whether that has changed cluster.toml."""
    if not offsite.needs_destination(config):
        return False
    if yes or not is_attended():
        raise ClusterError(
            f"{config.file.name} does not say where to copy backups, so a lost disk would lose the game; "
            'under [backup], set copy_to to a remote (docs/backups.md), or write copy_to = "" to accept that'
        )
    if dry_run:
        return False
    echo("Backups on the server are lost with its disk. rclone can copy them to S3, SFTP and more.", err=True)
    echo(f"Name a remote and a path, such as offsite:my-bucket/{config.cluster.name}.", err=True)
    destination = _prompt(config)
    save(config.file, offsite.with_destination(config, destination).encode())
    echo(f'Wrote copy_to = "{destination}" into {config.file.name}.', err=True)
    if destination:
        echo(f"Keep {offsite.rclone_file(config).name}: a restore needs it.", err=True)
    return True


def _prompt(config: ClusterConfig) -> str:
    """Return a destination, or "" if the operator wants none."""
    while True:
        answer: str = click.prompt(f"Copy backups to (or `{NO_COPY}`)", err=True).strip()
        if answer.lower() == NO_COPY:
            return ""
        settings = None
        try:
            settings = offsite.backup_settings(config, answer)
            _offer_new_remote(config, answer.partition(":")[0])
            echo(f"Testing {answer}", err=True)
            offsite.try_destination(RemoteCopy(settings, config.file.parent))
        except ClusterError as error:
            echo(str(error), err=True)
            if settings and click.confirm("Use it anyway, because only the server reaches it?", err=True):
                return answer
        else:
            return answer


def _offer_new_remote(config: ClusterConfig, remote: str) -> None:
    program = _find_rclone()
    file = offsite.rclone_file(config)
    if file.is_file() and f"[{remote}]".encode() in file.read_bytes():
        return
    question = f"{file.name} has no remote named {remote}. Create it now with `rclone config`?"
    if click.confirm(question, default=True, err=True):
        subprocess.run([program, "config", f"--config={file}"], cwd=config.file.parent, check=False)
