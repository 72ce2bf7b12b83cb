"""`cs-cluster recover`: begins a new era for groups whose log is lost on a majority of their replicas."""

from __future__ import annotations

from functools import partial
from typing import Final

import click

from connserver.admin.host.deletions import counting
from connserver.admin.recovery.recover import PartlyRecovered, Recovered, RecoveryPlan, plan_recovery, recover
from connserver.cli.confirmation import confirm
from connserver.cli.find import admin
from connserver.cli.output import ChangingText, echo, json_option, print_json
from connserver.cli.vocabulary import WAYS_BACK, dry_run_option
from connserver.cluster.admin_api.status import GetStatus
from connserver.cluster.outage import find_outage
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, StorageError
from connserver.util.quantities import counted
lazy from connserver.storage.counts import count_contents

NOTHING_TO_RECOVER: Final = f"no group needs a new era\n\n{WAYS_BACK}"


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
@dry_run_option("Print what may be lost, and change nothing.")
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
    dry_run: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Recover groups whose write-ahead logs were lost on a majority of their replicas.

    Run it when an alert says so. It reads no backup: for bad or lost data, use `cs-cluster restore`.

    Compares the logs on all nodes, picks the best one (or the archive in PostgreSQL if there is none), and
    shows what may be lost. After you confirm, the group resumes from that source in a new era, and all its
    other replicas are discarded. The command refuses to run if a majority still has the log, or would have it
    once a stopped node is started, or if this node is cut off from all others.

    If all groups need recovery, they resume from the same point in time, so no call between groups is left
    half done. That can roll all of them back by a few seconds, even if you name only some; --newest and
    --from prevent it. Otherwise the command also releases the objects that lost transactions hold.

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
        raise click.UsageError(
            "`recover` restarts groups that lost their logs; name the groups, or use --all"
        )
    if node is not None and from_archive:
        raise click.UsageError("--from and --archive cannot be used together")
    if dry_run and as_json:
        raise click.UsageError("--dry-run and --json cannot be used together")
    warn = partial(echo, err=True)

    def approve(plan: RecoveryPlan) -> None:
        if not as_json or not yes:
            echo("\n".join(_describe_plan(cluster.config, plan)), err=as_json)
        confirm(_question(plan), yes=yes)

    with admin(context) as cluster:
        if not as_json and (outage := find_outage(cluster.call(GetStatus()))):
            echo(f"{outage.headline}: {outage.cause}.", err=True)
        if dry_run:
            plan = plan_recovery(cluster, groups, node, from_archive, newest, warn)
            lines = [*_describe_plan(cluster.config, plan), _question(plan)]
            echo("\n".join(lines) if plan.sources else NOTHING_TO_RECOVER)
            return
        try:
            result = recover(cluster, groups, node, from_archive, newest, approve=approve, warn=warn)
        except PartlyRecovered as error:
            _print_result(error.result, as_json)
            raise
    _print_result(result, as_json)
    if not result.groups and not as_json:
        echo(NOTHING_TO_RECOVER)


def _print_result(result: Recovered, as_json: bool) -> None:
    if as_json:
        print_json(result)
        return
    for group in result.groups:
        primary = f"with its primary on {group.primary}" if group.primary else "not served yet"
        echo(f"group {group.group} is in era {group.era}, {primary}")
    for loan in result.released:
        echo(f"released {loan.oid} unchanged; {loan.method} on {loan.target} may be half applied")


def _describe_plan(config: ClusterConfig, plan: RecoveryPlan) -> list[str]:
    lines = []
    for source in plan.sources:
        loss = "" if plan.rewind.rewinds else f": {source.loss}"
        lines.append(f"group {source.group} from {source.description}{loss}.")
    if plan.rewind.explanation:
        lines.append(plan.rewind.explanation)
    if plan.can_tear_transactions:
        lines.append(
            "If changes are lost, a transaction across groups can be torn: some of its objects keep its "
            "changes, and others do not. Objects that lost transactions still hold are released and listed."
        )
    if not plan.rewind.is_consistent:
        lines.append(
            "To return all groups to one moment of the backups instead, run `cs-cluster restore --at TIME` "
            "with a time just before the failure."
        )
    if any(not source.keeps_era for source in plan.sources):
        lines.append(
            "If changes are lost, so are their payments, bans and erasures: afterwards, have your providers "
            "resend their last webhooks, and repeat the others."
        )
    if plan.replaced_groups:
        lines.append(describe_deletion(config, plan.replaced_groups))
    return lines


def describe_deletion(config: ClusterConfig, groups: list[int]) -> str:
    """Describe what is deleted from PostgreSQL when these groups are archived again from their logs."""
    try:
        with counting(config, ChangingText().show) as connection:
            contents = count_contents(connection, groups)
        amount = f"{counted(contents.objects, 'object')} and {counted(contents.history_rows, 'row')} of"
    except ClusterError, StorageError:
        amount = "all objects (they could not be counted) and the"
    which = f"group{'s' if len(groups) > 1 else ''} {', '.join(map(str, groups))}"
    return (
        f"This deletes what PostgreSQL has of {which}: {amount} change history. The logs replace the objects."
    )


def _question(plan: RecoveryPlan) -> str:
    sentences = []
    if owner := plan.owner:
        name = f"cluster {owner.cluster_id}" if owner.cluster_id else "a cluster without an id"
        sentences.append(
            f"PostgreSQL has the game data of {name}, which last wrote at {owner.last_write or 'no time'}. "
            "It is taken over, and that cluster can no longer use it."
        )
    if new_eras := sum(not source.keeps_era for source in plan.sources):
        which = "group" if new_eras == 1 else f"{new_eras} groups"
        sentences.append(f"A new era of the {which} discards all other copies.")
    return " ".join(sentences)
