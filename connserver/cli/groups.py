"""`cs-cluster group grow` and `group split`: add partition groups while the cluster keeps serving."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import click

from connserver.admin.nodes.group_ports import describe_ports
from connserver.admin.nodes.groups import SplitPlan, split_group
from connserver.admin.nodes.growth import GrowthPlan, grow_groups, plan_growth
from connserver.cli.confirmation import confirm
from connserver.cli.find import admin
from connserver.cli.output import TerminalProgress, echo, json_option, print_json
from connserver.cli.status import list_groups_command
from connserver.cli.vocabulary import dry_run_option, yes_option
from connserver.protocol.ids import MAX_GROUPS
from connserver.runtime.memory_needs import mebibytes
from connserver.util.quantities import counted
lazy from connserver.config import ranges


@click.group("group", commands=[list_groups_command])
def group_command() -> None:
    """List partition groups, and split them so that the cluster can use more CPU cores.

    \b
    Examples:
      cs-cluster group list
      cs-cluster group grow
      cs-cluster group split 0
    """


@group_command.command("grow")
@click.argument("count", type=click.IntRange(1, MAX_GROUPS), required=False)
@yes_option
@dry_run_option("Check and print the plan without carrying it out.")
@json_option
@click.pass_context
def grow_command(context: click.Context, count: int | None, yes: bool, dry_run: bool, as_json: bool) -> None:
    """Split the largest groups until there are COUNT, and spread their primaries across the nodes.

    By default, the groups are doubled for as long as the machines have two CPU cores for each, up to 64.
    Every machine counts as the smallest one. Memory and ports are checked first. The cluster stays online,
    also under overload; players see a pause with each split. Splits cannot be undone. The command can be
    interrupted and repeated.

    \b
    Examples:
      cs-cluster group grow
      cs-cluster group grow 8 --dry-run
    """

    def approve(plan: GrowthPlan) -> None:
        if not as_json:
            _print_growth_plan(plan, progress.say)
        if plan.sources:
            confirm(f"Grow to {plan.after} groups now? This cannot be undone.", yes=yes)

    with admin(context) as cluster, TerminalProgress(quiet=as_json) as progress:
        if dry_run:
            plan = plan_growth(cluster, count, progress)
            if as_json:
                print_json(plan)
            else:
                _print_growth_plan(plan, progress.say)
            return
        growth = grow_groups(cluster, count, approve=approve, progress=progress)
    if as_json:
        print_json(growth)
        return
    leads = ", ".join(f"{node} leads {number}" for node, number in sorted(Counter(growth.primaries).items()))
    echo(f"The cluster has {counted(len(growth.primaries), 'group')}: {leads}.")
    _print_limit_advice(growth.plan, echo)


def _print_growth_plan(plan: GrowthPlan, say: Callable[[str], None]) -> None:
    suited = f"; the machines' CPU cores suit {plan.suggested}" if plan.suggested else ""
    if not plan.sources:
        say(f"Nothing to split: the cluster already has {counted(plan.before, 'group')}{suited}.")
        say("Primaries that are not on their preferred nodes move there.")
        return
    say(f"From {plan.before} to {plan.after} groups, in {counted(len(plan.sources), 'split')}{suited}.")
    for machine in plan.machines:
        say(
            f"The machine of {machine.node} gets {counted(machine.new_workers, 'more worker')}: about "
            f"{mebibytes(machine.needed_bytes)} of its {mebibytes(machine.free_bytes)} of free memory."
        )
    for node, ports in plan.ports.items():
        say(f"The other nodes must reach {node} at TCP port {ranges(ports)}.")
    _print_limit_advice(plan, say)


def _print_limit_advice(plan: GrowthPlan, say: Callable[[str], None]) -> None:
    if limits := [machine.worker_memory_mb for machine in plan.machines if machine.worker_memory_mb]:
        say(
            f"Warning: the memory limit is per worker, and too high for {plan.after} groups. Afterwards, "
            f"set `worker_memory_mb = {min(limits)}` in `[limits]`, and deploy or run `cs-cluster apply`."
        )


@group_command.command("split")
@click.argument("group", type=click.IntRange(min=0))
@yes_option
@json_option
@click.pass_context
def split_command(context: click.Context, group: int, yes: bool, as_json: bool) -> None:
    """Split GROUP in two, each half with its own worker process.

    The cluster stays online; players see a short pause, as in a `failover`. A split cannot be undone.
    Once confirmed, it finishes even if the command is interrupted; `cs-cluster status` shows its progress.
    Unlike `group grow`, it neither checks memory and ports nor spreads the primaries.

    \b
    Example:
      cs-cluster group split 0
    """

    def approve(plan: SplitPlan) -> None:
        if not as_json:
            _print_plan(plan)
        confirm(f"Split group {group} now? This cannot be undone.", yes=yes)

    with admin(context) as cluster, TerminalProgress(quiet=as_json) as progress:
        split = split_group(cluster, group, approve=approve, progress=progress)
    if as_json:
        print_json(split)
    else:
        echo(f"Group {group} was split. Group {split.new} was served after a pause of {split.took_ms} ms.")


def _print_plan(plan: SplitPlan) -> None:
    first, last = plan.groups.partitions(plan.group)
    new_first, new_last = plan.groups.partitions(plan.new_group)
    echo(
        f"Group {plan.group} keeps partitions {first} to {last}; "
        f"the new group {plan.new_group} gets {new_first} to {new_last}."
    )
    if plan.ports:
        ports = describe_ports(plan.ports)
        echo(f"The nodes must reach each other at TCP port {ports}: allow it in firewalls first.")
