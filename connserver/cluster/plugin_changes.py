"""The record of a plugin change, of which every group stores a copy in its plugin set.

A command first *claims* the plugin in all groups with a new record, whose `number` is a fencing token: a
group refuses the steps of any earlier change. A claim never waits for its predecessor, so a command that has
lost its terminal blocks nothing. Each copy says only what the change means for its own group, so it stays
true in both halves of a split.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from connserver import system
from connserver.errors import PluginsChanged

SELECTED: Final = "selected"
"""The group has yet to switch."""
EXCLUDED: Final = "excluded"
"""The change leaves this group as it is."""
APPLIED: Final = "applied"
WITHDRAWN: Final = "withdrawn"
"""The change was refused, declined or cancelled before any group had switched."""

DIGEST_CHARS: Final = 8


class ChangeRecord(Struct, frozen=True, kw_only=True):
    """A change from the version `was` to `now`, where "" means that the plugin is not attached.

    `started` is the Unix time of its first command. A command that continues it keeps that time, and the name
    of its restore point, `mark`. For each plugin, a group keeps the last applied record and any later claim.
    """

    plugin: str
    number: int
    action: str
    was: str
    was_digest: str
    now: str
    digest: str
    started: float
    folder: str = ""
    timeout_ms: int | None = None
    mark: str = ""
    state: str = SELECTED

    def is_same_change(self, other: ChangeRecord) -> bool:
        """Whether both records belong to one change, perhaps from different commands or groups."""
        return (self.action, self.digest, self.started) == (other.action, other.digest, other.started)

    def fences(self, other: ChangeRecord) -> bool:
        """Whether a group that stores this record refuses the steps of the other."""
        if self.plugin != other.plugin or self.number < other.number:
            return False
        if self.number > other.number or not self.is_same_change(other):
            return True
        return self.state == WITHDRAWN and other.state != WITHDRAWN

    def command(self, groups: Iterable[int] = ()) -> str:
        """Return the command that continues this change in these groups, or else in all."""
        words = [] if self.action == "attach" else [self.plugin]
        if self.folder:
            words.append(system.shell_words(self.folder))
        if self.timeout_ms is not None:
            words.append(f"--handler-timeout-ms {self.timeout_ms}")
        if numbers := ",".join(map(str, groups)):
            words.append(f"--groups {numbers}")
        return f"cs-cluster plugin {self.action} {' '.join(words)}"

    def __str__(self) -> str:
        old = describe_version(self.was, self.was_digest)
        new = describe_version(self.now, self.digest)
        if self.action == "attach":
            return f"attach of {new}"
        if self.action == "detach":
            return f"detach of {old}"
        return f"{self.action} from {old} to {new}"


def describe_version(version: str, digest: str) -> str:
    """Name a version with its digest, because authors rarely change the number."""
    return f"{version} ({digest[:DIGEST_CHARS]})"


def describe_groups(groups: Iterable[int]) -> str:
    """Name groups as in "group 0, 2"."""
    return f"group {', '.join(map(str, sorted(groups)))}"


def require_unfenced(record: ChangeRecord, stored: Iterable[ChangeRecord]) -> None:
    """Raise PluginsChanged if a group with the `stored` records refuses the steps of this change."""
    if any(each.fences(record) for each in stored):
        raise PluginsChanged.because(f"another command took over plugin {record.plugin}")


class OpenChange(NamedTuple):
    """A change that has not reached all groups."""

    record: ChangeRecord
    switched: list[int]
    remaining: list[int]


class ChangeRecords:
    """What all groups have recorded about one plugin. `digests` has the groups in which it is attached."""

    def __init__(
        self, plugin: str, stored: Mapping[int, Sequence[ChangeRecord]], digests: Mapping[int, str]
    ) -> None:
        self._digests = digests
        self._copies = [(group, each) for group in stored for each in stored[group] if each.plugin == plugin]
        # A version can lack a record, for example if it comes from a repaired folder.
        self.applied = {
            group: each
            for group, each in self._copies
            if each.state == APPLIED and each.digest == digests.get(group, "")
        }
        """The change that has given each group its version."""

    @property
    def all(self) -> list[ChangeRecord]:
        """The copies of all groups."""
        return [each for _, each in self._copies]

    @property
    def last_applied(self) -> ChangeRecord | None:
        """The latest change that has switched a group."""
        return max(self.applied.values(), key=lambda each: each.number, default=None)

    def switched_by(self, record: ChangeRecord) -> list[int]:
        """Return the groups that have their version from this change."""
        return sorted(group for group, each in self.applied.items() if each.is_same_change(record))

    def unfinished(self) -> OpenChange | None:
        """Return the change whose command has groups left to switch. It is running, or was interrupted."""
        latest = max((each.number for each in self.all if each.state != WITHDRAWN), default=0)
        claims = {
            group: each for group, each in self._copies if each.number == latest and each.state == SELECTED
        }
        if not claims:
            return None
        record = claims[min(claims)]
        switched = self.switched_by(record)
        if switched:
            record = self.applied[switched[0]]  # it has the mark
        remaining = sorted(claims.keys() - set(switched))  # a repeated command can select those again
        return OpenChange(record, switched, remaining) if remaining else None

    def canary(self) -> OpenChange | None:
        """Return the last reload or rollback, if some groups still run another version."""
        record = self.last_applied
        if record is None or record.action not in ("reload", "rollback"):
            return None
        remaining = sorted(group for group, digest in self._digests.items() if digest != record.digest)
        return OpenChange(record, self.switched_by(record), remaining) if remaining else None

    def open(self) -> list[OpenChange]:
        """Return the unfinished change, and the canary if that is another change."""
        unfinished = self.unfinished()
        canary = self.canary()
        if unfinished and canary and unfinished.record.is_same_change(canary.record):
            return [unfinished]
        return [each for each in (unfinished, canary) if each is not None]
