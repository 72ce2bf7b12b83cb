"""`cs-cluster recover`: begins a new era for groups whose log is lost on a majority of their nodes.

`recovery` decides which log or archive a group continues from; this module asks the nodes and the user. If
the archive belongs to another cluster, it is taken over first, for all groups.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.admin.polling import until
from connserver.admin.status import route_of
from connserver.cli.find import admin, load
from connserver.cli.host.deletions import counting
from connserver.cli.output import counted, echo, json_option, print_json
from connserver.cli.repair.common_moment import common_moment
from connserver.cli.repair.recovery import ASKS_FOR_RECOVER, Archive, Choice, Holding, choose
from connserver.cli.waiting import confirm
from connserver.errors import ClusterError, StorageError

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import ClusterConfig

ARCHIVE_S: Final = 8.0
"""Timeout for reading the archive."""
ENDED_S: Final = 3.0
"""A node remembers what it has read in the archive for a shorter time than this."""
TAKE_S: Final = 660.0
"""Timeout for taking the archive over and emptying groups in it."""
SERVED_S: Final = 30.0
"""Time for a worker to load and serve the group."""
LIVING: Final = ("alive", "suspect")


@click.command("recover")
@click.argument("groups", type=click.IntRange(min=0), nargs=-1, metavar="[GROUP]…")
@click.option("--all", "every", is_flag=True, help="Recover every group that needs it.")
@click.option("--from", "node", metavar="NODE", help="Recover from this node's log.")
@click.option(
    "--archive", "from_archive", is_flag=True, help="Recover from the archive in PostgreSQL instead of a log."
)
@click.option(
    "--newest",
    is_flag=True,
    help="Use each group's newest data instead of rolling back to a point in time common to all groups.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation; accept possible data loss.")
@json_option
@click.pass_context
def recover_command(
    context: click.Context,
    groups: tuple[int, ...],
    every: bool,
    node: str | None,
    from_archive: bool,
    newest: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Recover groups whose write-ahead logs were lost on a majority of their replicas.

    Compares the logs on all nodes, picks the best one (or the archive in PostgreSQL if there is none), and
    shows what may be lost. After you confirm, the group resumes from that source in a new era, and all its
    other replicas are discarded. The command refuses to run if a majority still has the log, or would have it
    once a stopped node is started, or if this node is cut off from all others.

    If all groups are recovered from PostgreSQL, they resume from the same point in time, so no call between
    groups is left half done.

    If the database belongs to another cluster, --all also takes it over, unless a process of that cluster is
    still connected to it.

    \b
    Examples:
      cs-cluster recover 2
      cs-cluster recover --all --yes
      cs-cluster recover 2 --from n3 --yes
      cs-cluster recover --all --from n1
    """
    if bool(groups) == every:
        raise click.UsageError("name the groups, or use --all")
    if node is not None and from_archive:
        raise click.UsageError("--from and --archive cannot be used together")
    with admin(context) as cluster:
        _refuse_isolated(cluster)
        owner = _other_owner(cluster, groups)
        choices = _choose(cluster, groups, node=node, from_archive=from_archive, is_foreign=bool(owner))
        moment = common_moment(cluster, choices, newest=newest, is_foreign=bool(owner))
        if not as_json or not yes:
            for choice in choices:
                missing = "" if moment.back else f": {choice.missing}"
                echo(f"group {choice.group} from {choice.source}{missing}.", err=as_json)
            if moment.text:
                echo(moment.text, err=as_json)
            if emptied := [choice.group for choice in choices if choice.empties]:
                echo(_emptied_archive(load(context), emptied), err=as_json)
        if choices:
            confirm(_question(choices, owner), yes=yes)
            _take_archive(cluster, choices, owner, back=moment.back)
        rows, failures = _recover(cluster, choices)
    if as_json:
        print_json({"groups": rows})
    else:
        for row in rows:
            primary = f"with its primary on {row['primary']}" if row["primary"] else "not served yet"
            echo(f"group {row['group']} is in era {row['era']}, {primary}")
        if not choices:
            echo("no group needs a new era")
    if failures:
        raise ClusterError("\n".join(failures))


def _refuse_isolated(cluster: Admin) -> None:
    """ClusterError on a node that is cut off: it knows nothing of the others, which may serve all groups."""
    lost = [row["name"] for row in cluster.ask("status")["nodes"] if row["state"] == "unreachable"]
    if lost:
        raise ClusterError(
            f"this node is isolated: it receives nothing from {' and '.join(lost)}, which may be well and "
            "serve all groups. Repair the network of this host. If those machines are lost, start new ones "
            "with the same node names first"
        )


def _other_owner(cluster: Admin, groups: tuple[int, ...]) -> Mapping[str, Any] | None:
    """The cluster that owns the archive, if it is another one. ClusterError if it is running."""
    group, archive = groups[0] if groups else 0, None
    for node in _reachable(cluster, group):
        with contextlib.suppress(ClusterError):
            archive = _read_archive(cluster, group, node)
            break
    if archive is None or archive["state"] != "known" or not archive["is_foreign"]:
        return None
    if archive["living"] and not until(partial(_has_ended, cluster, group, node), ENDED_S):
        raise ClusterError(archive["living"])
    if groups:
        raise ClusterError("the archive belongs to another cluster and is taken over as a whole: use --all")
    owner: Mapping[str, Any] = archive["owner"]
    return owner


def _has_ended(cluster: Admin, group: int, node: str) -> bool:
    archive = _read_archive(cluster, group, node)
    return archive is not None and not archive.get("living")


def _emptied_archive(config: ClusterConfig, groups: list[int]) -> str:
    """What is deleted from PostgreSQL, because these groups are archived again from their logs."""
    from connserver.storage.amounts import count_contents

    try:
        with counting(config) as connection:
            contents = count_contents(connection, groups)
        amount = f"{counted(contents.objects, 'object')} and {counted(contents.history_rows, 'row')} of"
    except (ClusterError, StorageError):
        amount = "all objects (they could not be counted) and the"
    which = f"group{'s' if len(groups) > 1 else ''} {', '.join(map(str, groups))}"
    return (
        f"This deletes what PostgreSQL has of {which}: {amount} change history. The logs replace the objects."
    )


def _question(choices: list[Choice], owner: Mapping[str, Any] | None) -> str:
    text = []
    if owner is not None:
        name = f"cluster {owner['cluster_id']}" if owner["cluster_id"] else "a cluster without an id"
        text.append(
            f"PostgreSQL belongs to {name}, which last wrote at {owner['last_write'] or 'no time'}. It is "
            "taken over, and that cluster cannot use it any more."
        )
    begun = [choice for choice in choices if not choice.keeps_era]
    if begun:
        which = "group" if len(begun) == 1 else f"{len(begun)} groups"
        text.append(f"A new era of the {which} discards all other copies.")
    return " ".join(text)


def _take_archive(
    cluster: Admin, choices: list[Choice], owner: Mapping[str, Any] | None, *, back: bool
) -> None:
    """Make the archive the cluster's own, and remove from it what is replaced by logs.

    `back`: all groups go back to a common moment.
    """
    empty = [choice.group for choice in choices if choice.empties]
    if owner is None and not empty and not back:
        return
    first = choices[0]

    def send() -> Mapping[str, Any] | None:
        answer: Mapping[str, Any] = cluster.ask(
            "recover.take",
            group=first.group,
            node=first.node,
            owner=None if owner is None else owner["cluster_id"],
            empty=empty,
            back=back,
        )
        return answer if answer["state"] != "asked" else None

    answer = until(send, TAKE_S)
    if answer is None or answer["state"] != "taken":
        raise ClusterError(f"nothing was changed: {answer['error'] if answer else 'PostgreSQL is too slow'}")


def _reachable(cluster: Admin, group: int) -> list[str]:
    states = {row["name"]: row["state"] for row in cluster.ask("status")["nodes"]}
    return [name for name in route_of(cluster, group).replicas if states.get(name) in LIVING]


def _choose(
    cluster: Admin, groups: tuple[int, ...], *, node: str | None, from_archive: bool, is_foreign: bool = False
) -> list[Choice]:
    """Choose what each group continues from; without `groups`, for all groups that are not served.

    If the archive `is_foreign`, for all groups, or none.
    """
    status = cluster.ask("status", verbose=True)
    states = {row["name"]: row["state"] for row in status["nodes"]}
    found = []
    for group in groups or range(len(status["groups"])):
        replicas = route_of(cluster, group).replicas
        served = status["groups"][group]["state"] == "ready"
        if not groups and served and not is_foreign:
            continue
        reachable = [name for name in replicas if states.get(name) in LIVING]
        holdings, archive = _survey(cluster, group, reachable)
        if not holdings and len(reachable) == len(replicas):
            # all logs since the last move are lost, and the nodes that are next wait in vain
            others = [name for name, state in states.items() if state in LIVING and name not in replicas]
            next_ones, archive = _survey(cluster, group, others)
            holdings = [row for row in next_ones if ASKS_FOR_RECOVER in row.problem]
            replicas = [row.node for row in holdings] or replicas
        try:
            chosen = choose(
                group, replicas, holdings, archive, node=node, from_archive=from_archive, served=served
            )
        except ClusterError as error:
            if groups or is_foreign:
                raise
            echo(f"group {group} is not changed: {error}", err=True)
            continue
        found.append(chosen)
    return found


def _survey(cluster: Admin, group: int, nodes: list[str]) -> tuple[list[Holding], Archive]:
    """The state of a group's log on the reachable nodes, and in the archive."""
    holdings, archive = [], Archive(error="no node has answered")
    for name in nodes:
        try:
            held = cluster.ask("recover.look", group=group, node=name)
        except ClusterError as error:
            echo(f"{name} is ignored: {error}", err=True)
            continue
        holdings.append(
            Holding(
                name,
                held["status"],
                held["era"],
                held["view"],
                held["log_view"],
                held["head"],
                held["commit"],
                held["base"],
                held["problem"],
            )
        )
        if archive.error:
            archive = _archive(cluster, group, name, held["archive"])
    return holdings, archive


def _archive(cluster: Admin, group: int, name: str, first: Mapping[str, Any]) -> Archive:
    answer = first if first["state"] != "asked" else _read_archive(cluster, group, name)
    if answer is None:
        return Archive(error=f"{name} could not read it within {ARCHIVE_S:g} s")
    if answer["state"] != "known":
        return Archive(error=answer["error"])
    return Archive(answer["era"], answer["view"], answer["op"], foreign=answer["is_foreign"])


def _read_archive(cluster: Admin, group: int, name: str) -> Mapping[str, Any] | None:
    """The state of the archive, which a node reads in the background: ask until it has."""

    def read() -> Mapping[str, Any] | None:
        answer: Mapping[str, Any] = cluster.ask("recover.look", group=group, node=name)["archive"]
        return answer if answer["state"] != "asked" else None

    return until(read, ARCHIVE_S)


def _recover(cluster: Admin, choices: list[Choice]) -> tuple[list[dict[str, Any]], list[str]]:
    """Begin all new eras, then wait until the groups are served; returns their rows, and error messages.

    An error of one group does not stop the others.
    """
    rows, failures = [], []
    for choice in choices:
        try:
            rows.append(_begin(cluster, choice) | {"primary": ""})
        except ClusterError as error:
            failures.append(f"group {choice.group} has no new era: {error}")
    for row in rows:
        try:
            row["primary"] = _served(cluster, row["group"])
        except ClusterError as error:
            failures.append(str(error))
    return rows, failures


def _begin(cluster: Admin, choice: Choice) -> dict[str, Any]:
    era = choice.above[0] if choice.keeps_era else _request(cluster, choice)["era"]
    return {
        "group": choice.group,
        "node": choice.node,
        "from": "archive" if choice.archive else "log",
        "op": choice.op,
        "missing": choice.missing,
        "era": era,
    }


def _request(cluster: Admin, choice: Choice) -> Mapping[str, Any]:
    """Send the request to the chosen node, and repeat it while the node reads the archive.

    It says where the group is: a node that has lost its disk may know only an earlier placement.
    """
    row = cluster.ask("status", verbose=True)["groups"][choice.group]
    roster = {"roster": [*row["since"], row["replicas"]]} if "since" in row else {}

    def send() -> Mapping[str, Any] | None:
        answer: Mapping[str, Any] = cluster.ask(
            "recover.begin",
            group=choice.group,
            node=choice.node,
            archive=choice.archive,
            above=list(choice.above),
            **roster,
        )
        return answer if answer.get("state") != "asked" else None

    answer = until(send, ARCHIVE_S)
    if answer is None:
        raise ClusterError(
            f"{choice.node} could not read the archive of group {choice.group} within {ARCHIVE_S:g} s; "
            "see the storage line of `cs-cluster status`, and try again"
        )
    return answer


def _served(cluster: Admin, group: int) -> str:
    """Wait until the group is served; returns the node of its primary."""

    def ready() -> str | None:
        row = route_of(cluster, group)
        return str(row.node) if row.state == "ready" else None

    node = until(ready, SERVED_S)
    if node is None:
        row = route_of(cluster, group)
        raise ClusterError(
            f"the new era of group {group} has begun, but it is {row.state} after {SERVED_S:g} s: "
            f"{row.reason}; see `cs-cluster status`"
        )
    return node
