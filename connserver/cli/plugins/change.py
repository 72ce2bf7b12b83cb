"""Changes the plugins of a running cluster: checks a change everywhere, then switches group by group.

* If any node or group refuses the change, nothing is changed: one backup per node and every primary check it
  before the first group switches.
* If a worker crashes meanwhile, the next one is asked whether the change was made, and makes it if not.
* If the change fails after some groups have switched, the error names these groups, and the command for the
  others.
* If a group is divided before it has switched, the new group follows.
"""

from __future__ import annotations

import functools
import shlex
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from msgspec.structs import asdict

from connserver.admin.polling import until
from connserver.admin.status import route_of
from connserver.errors import OUTCOME_UNKNOWN, TRY_AGAIN, ClusterError, PluginLoadError
from connserver.limits import ADMIN_PLUGIN_MS
from connserver.plugin.invisible_fields import InvisibleField, merged
from connserver.plugin.package import Package, pack
from connserver.plugin.reset_fields import ResetField, distinct
from connserver.protocol.ids import Groups, object_id

if TYPE_CHECKING:
    from connserver.admin.client import Admin

REPLY_S: Final = ADMIN_PLUGIN_MS / 1000 + 1.0

UNCHANGED: Final = "; nothing was changed"

CRASHES: Final = 1
"""A request is repeated after so many crashes of workers; more may be caused by the plugin itself."""
FAILOVER_S: Final = 10.0
"""How long to wait for a group that is not served at the moment; a failover takes less."""
RETRY_S: Final = 0.05
"""Delay before a request is repeated that a worker could not execute at the moment."""

Row = Mapping[str, Any]
T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A requested change. `name` is empty for an attach, as the package has it; `folder`: the package's
    source."""

    action: str
    name: str = ""
    package: Package | None = None
    folder: str = ""
    timeout_ms: int | None = None

    def arguments(self) -> dict[str, Any]:
        """The arguments of the command for workers."""
        found: dict[str, Any] = {"action": self.action, "name": self.name, "folder": self.folder}
        if self.package is not None:
            found["code"] = self.package.data
        if self.timeout_ms is not None:
            found["timeout_ms"] = self.timeout_ms
        return found


@dataclass(frozen=True, slots=True)
class Done:
    """A completed change. `groups` were changed, `same` needed no change. `way_back`: why a rollback will be
    impossible, or "". `invisible`: stored fields that the plugins do not show any more. `paths`: those for
    HTTP of a plugin that was attached only to some groups. `resets`: fields that lose their values."""

    name: str
    was: Sequence[str]
    now: str
    groups: Sequence[int]
    same: Sequence[int]
    way_back: str
    took_ms: int
    invisible: Sequence[InvisibleField] = ()
    paths: Sequence[str] = ()
    resets: Sequence[ResetField] = ()

    def document(self, action: str) -> dict[str, Any]:
        """The same for programs. `action`: what was done."""
        return {
            "action": action,
            "plugin": self.name,
            "was": list(self.was),
            "now": self.now,
            "groups": list(self.groups),
            "same": list(self.same),
            "way_back": self.way_back,
            "took_ms": self.took_ms,
            "invisible": [one.row() for one in self.invisible],
        } | ({"resets": [asdict(reset) for reset in self.resets]} if self.resets else {})


@dataclass(frozen=True, slots=True)
class Followed:
    """What `follow_files` has changed. `changed`: the names of plugins with other code. `invisible`: the
    stored fields that some of them do not show any more, by plugin."""

    changed: Sequence[str] = ()
    invisible: Mapping[str, Sequence[InvisibleField]] = field(default_factory=dict)


def package_of(folder: Path) -> Package:
    """Pack a plugin's folder on this machine; ClusterError if it is invalid."""
    try:
        return pack(folder.resolve())
    except PluginLoadError as error:
        raise ClusterError(str(error)) from None


def running(cluster: Admin, groups: Iterable[int]) -> list[Row]:
    """The plugins that the primaries of these groups run: a row for each plugin and group."""
    rows: list[Row] = []
    for group in groups:
        rows += [{**row, "group": group} for row in _read_plugins(cluster, group)["plugins"]]
    return rows


def _read_plugins(cluster: Admin, group: int) -> Mapping[str, Any]:
    """`_plugins_of`, repeated if the worker crashes."""
    try:
        return _retrying(cluster, group, functools.partial(_plugins_of, cluster, group))
    except ClusterError as error:
        raise _unchanged(error, f"while reading the plugins of group {group}") from None


def _plugins_of(cluster: Admin, group: int) -> Mapping[str, Any]:
    """`plugins`: a row for each plugin of the group; `revision`: number of changes of its plugins so far."""
    answer: Mapping[str, Any] = cluster.ask("worker.plugin.rows", group=group)
    return answer


def _retrying(cluster: Admin, group: int, request: Callable[[], T]) -> T:
    """Send a request that can be repeated, and repeat it if the worker crashes.

    `TRY_AGAIN` in an error means that the routes still name an exited worker; that does not count as a crash.
    """
    crashes, deadline = 0, time.monotonic() + FAILOVER_S
    while True:
        _wait_for(cluster, group)
        try:
            return request()
        except ClusterError as error:
            if TRY_AGAIN in str(error) and time.monotonic() < deadline:
                time.sleep(RETRY_S)
            elif OUTCOME_UNKNOWN in str(error) and crashes < CRASHES:
                crashes, deadline = crashes + 1, time.monotonic() + FAILOVER_S
            else:
                raise


def _wait_for(cluster: Admin, group: int) -> None:
    """Wait until the group is served, at most FAILOVER_S."""
    until(lambda: route_of(cluster, group).state == "ready", FAILOVER_S)


def _unchanged(error: ClusterError, where: str) -> ClusterError:
    """The error of a request that only reads or checks, so nothing was changed, even if the worker
    crashed."""
    why = str(error).removesuffix(UNCHANGED).partition(f"; {OUTCOME_UNKNOWN}")[0]
    return ClusterError(f"{why} ({where}){UNCHANGED}")


def groups_of(cluster: Admin, text: str) -> list[int]:
    """Parse `--groups`; ClusterError if a group does not exist."""
    count = len(cluster.ask("routes")["routes"])
    if text == "all":
        return list(range(count))
    try:
        groups = sorted({int(part) for part in text.split(",")})
    except ValueError:
        raise ClusterError(f"--groups {text}: write all, or numbers such as 0,2") from None
    if not all(0 <= group < count for group in groups):
        raise ClusterError(f"--groups {text}: the partition groups are 0 to {count - 1}")
    return groups


def apply(
    cluster: Admin,
    change: Change,
    groups: Sequence[int],
    *,
    only_check: bool = False,
    on_shorter_kept_s: Callable[[list[tuple[str, float, float]]], None] = lambda kinds: None,
    on_resets: Callable[[list[ResetField]], None] = lambda fields: None,
) -> Done:
    """Make the change in these groups. After a ClusterError nothing was changed, unless its message says
    so.

    `only_check`: change nothing, and return what would happen, without `way_back`. `on_shorter_kept_s` is
    called before anything changes if room kinds will keep empty rooms for a shorter time. It gets each kind
    with the old and the new time, and can raise to cancel the change. `on_resets` is called likewise if fast
    or transient fields will lose their values.
    """
    begun, known = time.monotonic(), len(cluster.groups)
    open_groups, same = _without_same(cluster, change, groups)
    checked: set[str] = set()
    plans = {group: _check(cluster, change, group, checked) for group in open_groups}
    if shorter := {tuple(row) for plan in plans.values() for row in plan.get("shorter_kept_s", ())}:
        on_shorter_kept_s(sorted(shorter))
    resets = distinct(ResetField(**row) for plan in plans.values() for row in plan.get("resets", ()))
    if resets:
        on_resets(resets)
    done = [*plans.values()] if only_check else _switch_all(cluster, change, plans, known)
    last = done[-1] if done else {}
    return Done(
        name=last.get("name", change.name),
        was=sorted({row["was"] for row in done}),
        now=last.get("now", ""),
        groups=[*plans],
        same=same,
        way_back=next((row["way_back"] for row in done if row.get("way_back")), ""),
        took_ms=round((time.monotonic() - begun) * 1000),
        invisible=_invisible(done),
        resets=resets,
        paths=last.get("paths", ())
        if change.action == "attach" and len(groups) < len(cluster.groups)
        else (),
    )


def _invisible(rows: Iterable[Mapping[str, Any]]) -> Sequence[InvisibleField]:
    return merged(InvisibleField.of(one) for row in rows for one in row.get("invisible", ()))


def _switch_all(
    cluster: Admin, change: Change, plans: dict[int, Mapping[str, Any]], known: int
) -> list[Mapping[str, Any]]:
    """Make a checked change in one group after the other.

    `known`: how many groups there were before. Those that have come from a division since then, without the
    change, are added to `plans`.
    """
    done: list[Mapping[str, Any]] = []
    while len(done) < len(plans):
        open_groups = list(plans)
        for group in open_groups[len(done) :]:
            try:
                done.append(_switch(cluster, change, group, plans[group]))
            except ClusterError as error:
                if not done:
                    raise
                raise ClusterError(_partly_done(change, open_groups, len(done), str(error))) from None
        _add_new_groups(cluster, plans, known)
    return done


def _add_new_groups(cluster: Admin, plans: dict[int, Mapping[str, Any]], known: int) -> None:
    """Plan the change for groups that came from one of these before it had switched."""
    groups = cluster.groups
    for new in range(known, len(groups)):
        former = Groups(groups.firsts[:new]).of(object_id(groups.firsts[new], 0))
        if new in plans or former not in plans:
            continue
        has_change = False
        with suppress(ClusterError):  # the attempt to change it says what is wrong
            has_change = _read_plugins(cluster, new)["revision"] > plans[former]["revision"]
        if not has_change:
            plans[new] = plans[former]


def release(cluster: Admin, incident: str) -> list[dict[str, Any]]:
    """Allow what was quarantined under this number to run again; returns that. ClusterError if there is
    nothing."""
    released: list[dict[str, Any]] = []
    for group in groups_of(cluster, "all"):
        released += cluster.ask("worker.release", group=group, incident=incident)["released"]
    if not released:
        raise ClusterError(f"nothing is quarantined under {incident}; `cs-cluster status` shows what is")
    return released


def preview(cluster: Admin, change: Change, group: int) -> Sequence[InvisibleField]:
    """What a change would make invisible; ClusterError if it would be refused. Only one worker checks it."""
    everywhere = {row["name"] for row in cluster.ask("status")["nodes"]}
    return _invisible([_check(cluster, change, group, everywhere)])


def groups_with_fixed_options(cluster: Admin, groups: Iterable[int]) -> set[int]:
    """Return one group for each kind that has fixed options and objects. It would refuse a changed option."""
    by_kind = {
        kind: group for group in groups for kind in _read_plugins(cluster, group).get("fixed_kinds", ())
    }
    return set(by_kind.values())


def follow_files(cluster: Admin, folders: Mapping[Path, int]) -> Followed:
    """Make every group run exactly the plugins in these folders, with their time limits; for `dev`.

    A plugin that was loaded from another folder is reloaded from its present one. ClusterError at the first
    refusal, and instead of a reload that would reset fast or transient fields.
    """
    groups = groups_of(cluster, "all")
    rows = running(cluster, groups)
    wanted = {name_in(folder): (folder.resolve(), timeout_ms) for folder, timeout_ms in folders.items()}
    packages = {name: package_of(folder) for name, (folder, _) in wanted.items()}
    changed: list[str] = []
    invisible: dict[str, Sequence[InvisibleField]] = {}
    for name in dict.fromkeys(row["name"] for row in rows if row["name"] not in wanted):
        changed.append(apply(cluster, Change(action="detach", name=name), groups).name)
    for name, (folder, timeout_ms) in wanted.items():
        package = packages[name]
        change = Change(
            action="reload", name=name, package=package, folder=str(folder), timeout_ms=timeout_ms
        )
        found = [row for row in rows if row["name"] == name]
        old = [row for row in found if (row["digest"], row["folder"]) != (package.digest, change.folder)]
        if not found:
            invisible[name] = apply(cluster, replace(change, action="attach", name=""), groups).invisible
        elif old:
            refuse = functools.partial(_refuse_resets, name)
            outdated_groups = [row["group"] for row in old]
            invisible[name] = apply(cluster, change, outdated_groups, on_resets=refuse).invisible
        if not found or any(row["digest"] != package.digest for row in old):
            changed.append(name)
    return Followed(changed, {name: fields for name, fields in invisible.items() if fields})


def _refuse_resets(name: str, resets: list[ResetField]) -> None:
    """Saving a file must not wreck a running match."""
    problems = ". ".join(reset.text for reset in resets)
    raise ClusterError(f"{problems}. To accept the loss, run `cs-cluster plugin reload {name} --yes`")


def name_in(folder: Path) -> str:
    """The name of the plugin in a folder; ClusterError if its plugin.toml is invalid."""
    from partition.callbacks.manifest import read_manifest

    try:
        return str(read_manifest(folder, built=False).name)
    except PluginLoadError as error:
        raise ClusterError(str(error)) from None


def _without_same(
    cluster: Admin, change: Change, groups: Sequence[int]
) -> tuple[Sequence[int], Sequence[int]]:
    """The groups that the change is for, and those that already have it because it was made partly before."""
    rows = running(cluster, groups)
    if change.action == "detach":
        attached = {row["group"] for row in rows if row["name"] == change.name}
        same = [group for group in groups if group not in attached]
    elif change.package is not None and change.timeout_ms is None:
        has = {row["group"] for row in rows if row["digest"] == change.package.digest}
        same = [group for group in groups if group in has]
    else:
        same = []
    if len(same) == len(groups):
        return groups, []  # the workers then refuse the change with the reason
    return [group for group in groups if group not in same], same


def _check(cluster: Admin, change: Change, group: int, checked: set[str]) -> Mapping[str, Any]:
    """Check a change on the group's primary, and on its backups on nodes that are not in `checked` yet.

    Returns the plan of the primary: names, versions and the revision that it was checked with.
    """
    _wait_for(cluster, group)
    route = route_of(cluster, group)
    if route.state != "ready":
        raise ClusterError(f"group {group} is {route.state}: {route.reason}; nothing was changed")
    alive = {row["name"] for row in cluster.ask("status")["nodes"] if row["state"] == "alive"}
    backups = [node for node in route.replicas if node != route.node and node in alive - checked]
    # With the revision, a backup that has not applied the last change yet asks for another try.
    arguments = {**change.arguments(), "revision": _read_plugins(cluster, group)["revision"]}
    check = functools.partial(cluster.ask_within, REPLY_S, "replica.plugin.check", group=group, **arguments)
    plan: Mapping[str, Any] = {}
    for node in [*backups, route.node]:
        try:
            plan = _retrying(cluster, group, functools.partial(check, node=node))
        except ClusterError as error:
            raise _unchanged(error, f"group {group} on {node}") from None
        checked.add(node)
    return plan


def _switch(cluster: Admin, change: Change, group: int, plan: Mapping[str, Any]) -> Mapping[str, Any]:
    """Make the change in a group exactly once; workers refuse it for another revision than the plan's."""
    arguments = {**change.arguments(), "revision": plan["revision"]}
    sent = False

    def switch() -> Mapping[str, Any]:
        nonlocal sent
        if sent and _is_made(_plugins_of(cluster, group), plan):
            return {**plan, "way_back": ""}
        sent = True
        answer: Mapping[str, Any] = cluster.ask_within(REPLY_S, "worker.plugin.set", group=group, **arguments)
        return answer

    try:
        return _retrying(cluster, group, switch)
    except ClusterError as error:
        look = "; `cs-cluster plugin list` shows what runs" if OUTCOME_UNKNOWN in str(error) else ""
        raise ClusterError(f"{error} (group {group}{look})") from None


def _is_made(answer: Mapping[str, Any], plan: Mapping[str, Any]) -> bool:
    """Whether the group's plugins (as `_plugins_of` returns them) are those of the plan already."""
    digest = next((row["digest"] for row in answer["plugins"] if row["name"] == plan["name"]), "")
    return bool(answer["revision"] == plan["revision"] + 1 and digest == plan["digest"])


def _partly_done(change: Change, groups: Sequence[int], number: int, why: str) -> str:
    """The error message if only the first `number` groups were changed."""
    changed, left = _listed(groups[:number]), ",".join(map(str, groups[number:]))
    what = shlex.quote(change.folder) if change.action == "attach" else change.name
    more = f" {shlex.quote(change.folder)}" if change.action == "reload" else ""
    if change.timeout_ms is not None:
        more += f" --handler-timeout-ms {change.timeout_ms}"
    others = "not in the others"
    if OUTCOME_UNKNOWN in why:
        others = f"perhaps in group {groups[number]}; if so, leave that one out of the next command"
    return (
        f"{why}. The {change.action} was done in group {changed} and {others}. "
        f"Continue with `cs-cluster plugin {change.action} {what}{more} --groups {left}`"
    )


def _listed(groups: Sequence[int]) -> str:
    return ", ".join(map(str, groups))
