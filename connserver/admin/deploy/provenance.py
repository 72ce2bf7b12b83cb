"""Says where a deployment comes from, and whether it may undo one that was made elsewhere."""

from __future__ import annotations

import getpass
import re
import socket
import subprocess
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from connserver.admin.deploy.layout import Provenance


def provenance_of(game: Path) -> Provenance:
    """Describe a deployment of this directory that begins now."""
    user = "unknown"
    with suppress(OSError, KeyError, ImportError):  # an account without a name, as in some containers
        user = getpass.getuser()
    return Provenance(
        time=f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC",
        checkout=_printable(f"{user}@{socket.gethostname()}:{game.resolve()}"),
        commit=_git(game, "rev-parse", "HEAD") or "",
        has_edits=_git(game, "status", "--porcelain", "--", ".") != "",
    )


def overwrite_warning(deployed: Provenance, own: Provenance, game: Path) -> str:
    """Return "" if the `deployed` version came from this directory, or is in its Git history."""
    if deployed.checkout == own.checkout:
        return ""
    if not re.fullmatch("[0-9a-f]+", deployed.commit):
        advice = "Make sure that you have its changes"
    elif deployed.has_edits:
        advice = "It had uncommitted changes; make sure that you have them"
    elif _git(game, "merge-base", "--is-ancestor", deployed.commit, "HEAD") is None:
        advice = f"Your checkout lacks its commit {deployed.commit[:12]}; pull that first to keep its changes"
    else:
        return ""
    return f"this OVERWRITES the version that was {describe_provenance(deployed)}. {advice}."


def describe_provenance(deployed: Provenance) -> str:
    """Return a phrase that begins with "deployed"."""
    return _printable(f"deployed at {deployed.time} from {deployed.checkout}")


def _printable(text: str) -> str:
    return "".join(filter(str.isprintable, text))


def _git(game: Path, *words: str) -> str | None:
    """Return the output, or None if Git fails or is missing."""
    try:
        result = subprocess.run(["git", *words], cwd=game, input=b"", capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return None
    return result.stdout.decode(errors="replace").strip()
