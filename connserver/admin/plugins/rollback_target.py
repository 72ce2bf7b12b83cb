"""Decides which version a rollback returns to, and asks if the records allow more than one answer."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypeAlias

from connserver.admin.plugins.change import TakenOver
from connserver.admin.plugins.consent import UNCHANGED
from connserver.admin.plugins.survey import Survey
from connserver.admin.times import format_local_time
from connserver.cluster.plugin_changes import ChangeRecord, describe_groups, describe_version
from connserver.errors import ClusterError

Choose: TypeAlias = Callable[[str, Sequence[str]], int]
"""Asks a question, and returns the index of the chosen answer."""


class AmbiguousRollback(ClusterError):
    """There is more than one previous version, and nobody to ask."""


class Target(NamedTuple):
    """A version to return to."""

    version: str
    digest: str

    def groups(self, survey: Survey) -> list[int]:
        """Return the selected groups that can return to it."""
        return [group for group, targets in _targets_by_group(survey).items() if self in targets]

    def describe(self, survey: Survey) -> str:
        """Tell it apart from the other candidates."""
        groups = self.groups(survey)
        text = f"{describe_version(*self)} in {describe_groups(groups)}"
        if record := survey.records.applied.get(groups[0]):
            text += f", which ran before the {record.action} of {_started(record)}"
        return text


NO_TARGET: Final = Target("", "")


class RollbackChoice:
    """The `target` of one command. It is chosen once, so planning again never goes further back or forward.

    `cancelled` is a change that the command has stopped before it switched a group. The operator may have
    regretted that change, or it may have been an attempt to repair the running version.
    """

    def __init__(self, choose: Choose | None) -> None:
        self._choose = choose
        self._left_running: set[str] = set()
        """The digests of the selected groups that could not return to the target when it was chosen."""
        self.target = NO_TARGET
        self.cancelled: ChangeRecord | None = None

    def cancel_unstarted_change(self, survey: Survey) -> None:
        """Stop another command, so that it switches no group while the operator thinks about a question."""
        if self.target != NO_TARGET:
            return
        records = survey.records
        if self.cancelled is not None and records.switched_by(self.cancelled):
            self.cancelled = None  # it was faster
        other = records.unfinished()
        if other is None or other.switched or other.record.action == "rollback":
            return
        if other.record.was_digest == other.record.digest:
            return  # it loads no other code, so there is nothing to regret
        if set(other.remaining).intersection(survey.selected):
            self.cancelled = other.record
            survey.withdraw(other.record)

    def remaining_groups(self, survey: Survey) -> list[int]:
        """Return the groups that have yet to return to the target. Raises ClusterError."""
        if self.target == NO_TARGET:
            self.target = _choose_target(survey, self.cancelled, self._choose)
            self._left_running = set(self._stranded(survey).values())
        if self.target == NO_TARGET:
            if self.cancelled or _candidates(survey):
                return []
            return list(survey.selected)  # a worker says why there is no way back
        stranded = self._stranded(survey)
        if replaced := [group for group in stranded if stranded[group] not in self._left_running]:
            raise TakenOver(
                f"a later command has changed {survey.name} in {describe_groups(replaced)}, so "
                f"{describe_version(*self.target)} is no longer its previous version; see `cs-cluster plugin "
                f"list`, and reload the folder of the version that you want{UNCHANGED}"
            )
        return self.target.groups(survey)

    def _stranded(self, survey: Survey) -> dict[int, str]:
        """Return the digest of each selected group that neither runs the target nor can return to it."""
        digests = survey.digests
        others = set(survey.selected).difference(self.target.groups(survey))
        return {group: digests.get(group, "") for group in others if digests.get(group) != self.target.digest}


def _targets_by_group(survey: Survey) -> dict[int, list[Target]]:
    """Return each selected group's previous version, and then the origin of its last change."""
    applied = survey.records.applied
    targets = {}
    for group, row in survey.rows.items():
        if group in survey.selected and row.previous_digest:
            targets[group] = [Target(row.previous, row.previous_digest)]
            if group in applied:
                targets[group].append(Target(applied[group].was, applied[group].was_digest))
    return targets


def _candidates(survey: Survey) -> list[Target]:
    """Return the versions that "the previous one" can mean in the selected groups."""
    by_group = _targets_by_group(survey)
    records = survey.records
    for change in records.open():
        continued = Target(change.record.now, change.record.digest)
        if change.record.action == "rollback" and continued.groups(survey):
            return [continued]
    previous = list(dict.fromkeys(targets[0] for targets in by_group.values()))
    running = {digest for group, digest in survey.digests.items() if group in survey.selected}
    if len(previous) == len(running) == 1:
        return previous
    last = records.last_applied
    if last is not None and last.action == "reload":
        origins = {by_group[group][-1] for group in records.switched_by(last) if group in by_group}
        if len(origins) == 1:
            return list(origins)
    return previous


def _choose_target(survey: Survey, cancelled: ChangeRecord | None, choose: Choose | None) -> Target:
    """Return the version to roll back to, or NO_TARGET to keep what runs. Raises AmbiguousRollback."""
    targets = _candidates(survey)
    if not targets:
        return NO_TARGET
    answers = [each.describe(survey) for each in targets]
    versions = {describe_version(row.version, row.digest) for row in survey.rows.values()}
    running = " and ".join(sorted(versions))
    if cancelled is not None:
        situation = describe_cancellation(cancelled)
        advice = "Repeat the rollback only to replace that too"
    elif _is_rollback_still_checking(survey):
        situation = "The last rollback has switched all its groups, and is completing its check."
        advice = "Repeat it after that only to replace that version again"
    elif len(targets) == 1:
        return targets[0]
    elif choose is not None:
        return targets[choose(f"To which version should {survey.name} return? Enter its number", answers)]
    else:
        raise AmbiguousRollback(
            f"the groups have different previous versions of {survey.name}: {'; '.join(answers)}. Select the "
            f"groups with --groups, or run the rollback at a terminal, which asks{UNCHANGED}"
        )
    if choose is None:
        raise AmbiguousRollback(
            f"{situation} Plugin {survey.name} runs {running}. {advice}, with {'; or with '.join(answers)}"
        )
    question = f"{situation}\nWhich version of {survey.name} should run? Enter its number"
    index = choose(question, [f"{running}, which runs now", *answers])
    return targets[index - 1] if index else NO_TARGET


def _is_rollback_still_checking(survey: Survey) -> bool:
    """Whether an operator who has lost a rollback's terminal may mean to continue it, not to reverse it."""
    if survey.records.open():
        return False
    checks = (each for group in survey.selected for each in survey.sets[group].deferred)
    return any(each.plugin == survey.name and each.remaining for each in checks)


def describe_cancellation(record: ChangeRecord) -> str:
    """Return a sentence about a change that a rollback has stopped in time."""
    return f"The {record}, started at {_started(record)}, was cancelled before it switched any group."


def _started(record: ChangeRecord) -> str:
    return format_local_time(datetime.fromtimestamp(record.started, UTC))
