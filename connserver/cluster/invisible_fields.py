"""Describes the stored data that a plugin change makes invisible."""

from __future__ import annotations

from connserver.cluster.findings import Finding, LostField


def invisible(lost: LostField, objects: int | None) -> Finding:
    """Report a field or kind that is stored in this many objects, if that is known, but not declared."""
    text = _describe(lost)
    return Finding("invisible", "note", text, "object", objects or 0, is_partial=objects is None, lost=lost)


def _describe(lost: LostField) -> str:
    if not lost.field and lost.successor:
        return (
            f"kind {lost.kind} now has the objects of {lost.successor}. What was stored as {lost.kind} "
            "before that migration is now invisible. It stays stored in {}; to reach it, rename it to "
            "another kind in the same call"
        )
    if not lost.field:
        return (
            f"kind {lost.kind} is no longer declared, and is now invisible. It stays stored in {{}}, and "
            "reappears when you declare it again. If you renamed it, add "
            f'plugin.migrate(kinds={{"{lost.kind}": "NEW NAME"}}); rooms and parts must keep their names'
        )
    to = lost.schema + 1
    successor = lost.successor or "NEW NAME"
    added = f" New beside it: {', '.join(lost.new_fields)}." if lost.new_fields else ""
    cost = ". Until then, each write to such an object is slower" if "." in lost.field else ""
    how = f"declare the kind with schema={to}"
    if lost.schema > 1:  # this is shown both before and after the switch
        how = f"extend the migration to={lost.schema} if that is not deployed yet; otherwise {how}"
    return (
        f"kind {lost.kind}: {lost.field} is no longer declared, and is now invisible. It stays "
        f"stored in {{}}, and reappears when you declare it again.{added} {advise_on_move(lost.field)}. "
        f'To rename it, {how}, and add plugin.migrate("{lost.kind}", to={to}, renamed={{"{lost.field}": '
        f'"{successor}"}}). To delete it, write dropped=["{lost.field}"] instead{cost}'
    )


def advise_on_move(path: str) -> str:
    """Say how a stored value gets into another record, which no declaration can do."""
    return (
        f'To move it elsewhere, take it with pop("{path.rpartition(".")[2]}") in a migration function of the '
        "kind, and put it back in one with down=True"
    )
