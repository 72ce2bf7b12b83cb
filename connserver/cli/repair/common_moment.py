"""Decides for `cs-cluster recover` whether all groups go back to one moment in PostgreSQL.

PostgreSQL has the newest state of each group, and all groups as of one moment some seconds before. If the
newest states have calls between groups that are half done, things that changed hands would vanish or double.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from connserver.admin.polling import until
from connserver.cli.repair.recovery import Choice
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.client import Admin

READ_S: Final = 310.0
"""Timeout for reading which calls between groups PostgreSQL has."""


@dataclass(frozen=True, slots=True)
class Moment:
    """`back`: all groups go back to their common moment. `text`: what that means, or which calls are cut; ""
    if none is."""

    back: bool = False
    text: str = ""


def common_moment(cluster: Admin, choices: Sequence[Choice], *, newest: bool, is_foreign: bool) -> Moment:
    """Decide it for the groups that are recovered. `newest`: the operator does not want to go back.
    `is_foreign`: PostgreSQL belonged to another cluster, whose later groups begin by themselves."""
    archived = {choice.group for choice in choices if choice.archive}
    groups = len(cluster.ask("routes")["routes"]) if archived else 0
    if not groups:
        return Moment()
    world = _read(cluster, choices[0])
    if not is_foreign and world.get("groups", groups) > groups:
        raise ClusterError(
            f"nothing was changed: PostgreSQL has {world['groups']} groups, and the nodes know only {groups} "
            "yet, because their workers are still starting: repeat the command in some seconds"
        )
    cut = [row for row in world["cut"] if archived & {row["source"], row["target"]}]
    if not cut:
        return Moment()
    together = len(choices) == groups and all(choice.archive or not choice.op for choice in choices)
    if together and world["complete_at"] and not newest:
        return Moment(
            True,
            f"All groups go back to {world['complete_at']} UTC, {world['behind_s']:.1f} s before the last "
            "write, so that no call between them is half done. With --newest each continues from the last "
            "moment that PostgreSQL has of it.",
        )
    return Moment(False, f"Calls between groups are cut: {'; '.join(map(_cut, cut))}.")


def _cut(row: Mapping[str, Any]) -> str:
    calls = "1 call" if row["count"] == 1 else f"{row['count']} calls"
    kept = "cause, so what they hand over is lost"
    if row["without"] == "cause":
        kept = "effect, so what they hand over is there twice"
    return f"of {calls} from group {row['source']} to group {row['target']} only the {kept}"


def _read(cluster: Admin, first: Choice) -> Mapping[str, Any]:
    def ask() -> Mapping[str, Any] | None:
        answer: Mapping[str, Any] = cluster.ask("recover.world", group=first.group, node=first.node)
        return answer if answer["state"] != "asked" else None

    answer = until(ask, READ_S)
    if answer is None or answer["state"] != "known":
        error = answer["error"] if answer else "PostgreSQL is too slow"
        raise ClusterError(f"nothing was changed: the calls between groups cannot be read: {error}")
    return answer
