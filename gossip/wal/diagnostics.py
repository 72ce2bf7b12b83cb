"""Messages for the operator about a log that is damaged or cannot be written: what happened and what to
do."""

from __future__ import annotations

import errno
import os
from pathlib import Path

from gossip.consensus.records import DurableNode

NO_ROOM = (errno.ENOSPC, errno.EDQUOT)
"""The error numbers of a full disk."""
MAX_DAMAGE_CHARS = 600
"""The length limit of a description of damage in an alert."""


def describe_damage(damage: list[str], node: DurableNode, aside: Path) -> str:
    """Describe the damage, its consequence and the remedy, for an alert. No final period."""
    details = "; ".join(damage)
    if len(details) > MAX_DAMAGE_CHARS:
        details = details[:MAX_DAMAGE_CHARS] + " ..."
    which = "every group of this node recovers" if not node.generation else "these groups recover"
    return (
        f"{details}. The damaged log is not used: {which} from the other replicas. It is kept in {aside}: "
        "check the disk and the kernel log, and delete that directory once the groups are healthy"
    )


def describe_write_failure(folder: Path, error: OSError) -> str:
    """The last output of a process that cannot write its log. No final period."""
    text = f"the log in {folder} cannot be written: {failure(error)}"
    return f"{text}. Only what is on disk was acknowledged; the other nodes continue. {advice(error)}"


def failure(error: OSError) -> str:
    """The kernel's error text, and the file if it is known."""
    where = f" ({error.filename})" if error.filename else ""
    return f"{os.strerror(error.errno) if error.errno else error}{where}"


def advice(error: OSError) -> str:
    """The remedy for an error, as a sentence without a final period."""
    if error.errno in NO_ROOM:
        return "Free space on that disk, then start this node again"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return "Allow this user to write there, check that the disk is not mounted read-only, and start again"
    return "Check the disk and the kernel log, then start this node again"
