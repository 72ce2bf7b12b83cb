"""`cs-cluster undo`: takes back what a user has done, and what others have done to the user."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from datetime import datetime
from random import SystemRandom
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import click

from connserver.admin.client import Admin, RetryingAdmin
from connserver.admin.roles import login_name
from connserver.cli.find import load
from connserver.admin.times import Moment, begin_of_action, shown_moment
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.waiting import confirm
from connserver.cli.world import World
from connserver.config.in_force import active_config
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id, parse_oid

if TYPE_CHECKING:
    from connserver.admin.history.plan import Options, Plan
    from connserver.admin.history.reading import Change, HistoryReader
    from connserver.config import ClusterConfig, Locations

DAY_S: Final = 86_400
RESULT_S: Final = 60.0
"""How long the result is waited for. The undo goes on if it takes longer."""
POLL_INTERVAL_S: Final = 0.05
SHOWN_OTHERS: Final = 20
REQUEST_BYTES: Final = 1 << 20
"""Largest undo, because it is one message between processes."""


@click.command("undo")
@click.option("--user", metavar="NAME", help="Undo the actions of this user.")
@click.option("--since", type=Moment(), help="With --user: undo the actions that started after this time.")
@click.option(
    "--action", type=click.UUID, metavar="ID", help="Undo a single action, which can itself be an undo."
)
@click.option(
    "--except", "excluded", type=click.UUID, multiple=True, metavar="ID", help="Keep this action. Repeatable."
)
@click.option("--include-payments", is_flag=True, help="Also undo payments, for example after a refund.")
@click.option(
    "--include-protected",
    is_flag=True,
    help="Also undo actions that changed protected objects, such as credentials and penalties.",
)
@click.option(
    "--counter",
    "counters",
    multiple=True,
    metavar="FIELD",
    help="Treat numbers in this field like gold: adjust them by the difference. Repeatable.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--print", "only_print", is_flag=True, help="Dry run: print the changes without making them.")
@json_option
@click.pass_context
def undo_command(
    context: click.Context,
    user: str | None,
    since: datetime | None,
    action: UUID | None,
    excluded: tuple[UUID, ...],
    include_payments: bool,
    include_protected: bool,
    counters: tuple[str, ...],
    yes: bool,
    only_print: bool,
    as_json: bool,
) -> None:
    """Revert a user's actions since a given time, along with changes that others made to the user's object.

    Each action is reverted for all participants or not at all: undoing a trade gives both sides back what
    they gave. An action that cannot be reverted correctly stays and is listed. So do payments and changes to
    credentials and penalties, unless you include them. The command shows the full plan and asks for
    confirmation.

    Requires `history_days` under [storage]. `cs-cluster user history NAME` lists action ids.

    TIME is either a UTC time, such as "2026-12-22 14:05" or 14:05, or an age, such as 90m, 2h or 3d.

    \b
    Examples:
      cs-cluster undo --user alice --since 14:05
      cs-cluster undo --user alice --since 2h --counter wood --except 0197e2b1-7c5e-7d21-9a04-3f1b2c7de8a1
      cs-cluster undo --action 0197e2b1-7c5e-7d21-9a04-3f1b2c7de8a1
    """
    from connserver.admin.history.plan import Options
    from connserver.cli.history.plan_output import as_document, show, summary
    from connserver.config import Locations

    if (action is None) == (user is None) or (user is None) != (since is None):
        raise click.UsageError("write --user NAME --since TIME, or --action ID")
    options = Options(frozenset(excluded), include_payments, include_protected, frozenset(counters))
    config = active_config(load(context))
    with RetryingAdmin(config, Locations(config)) as cluster:
        undos = Undos(config, Locations(config), cluster, operator=login_name())
        plan, others = undos.plan(user, since, action, options)
        if not as_json:
            show(plan, others)
        if plan.objects and not only_print:
            confirm("Undo this?", yes=yes)
            number = undos.carry_out(plan)
        else:
            number = None
    if as_json:
        print_json(as_document(plan, number))
    elif number is not None:
        echo(summary(plan, number))


class Undos:
    """Plans undos, and lets the cluster carry them out. It may get each request twice.

    `say` gets what the operator should know besides the plan. `operator`: whom the history names, if that is
    known.
    """

    def __init__(
        self,
        config: ClusterConfig,
        locations: Locations,
        cluster: Admin,
        say: Callable[[str], None] = lambda text: echo(text, err=True),
        operator: str = "",
    ) -> None:
        self._operator = operator
        self._say = say
        self._config = config
        self._locations = locations
        self._cluster = cluster
        self._world = World(cluster)

    def plan(
        self, user: str | None, since: datetime | None, action: UUID | None, options: Options | None = None
    ) -> tuple[Plan, list[Change]]:
        """The plan, and what others have done with the same objects since then: of the same callback the last
        change of each object."""
        from connserver.admin.history.payments import find_payments
        from connserver.admin.history.plan import Options, plan_undo
        from connserver.admin.history.reading import open_history
        from connserver.admin.history.unfinished import unfinished_actions
        from partition.group.administration.undos import MAX_ACTIONS

        options = options or Options()
        others: list[Change] = []
        with open_history(self._config, self._locations, self._cluster, common=True) as history:
            _check_request(history, options)
            former = list(self._world.rows("worker.undos", "undos"))
            parked = list(self._world.rows("worker.parked", "calls"))
            undone = undone_by(former)
            ignored = undone.keys() | {UUID(bytes=row["action"]) for row in former}
            if action is not None:
                if action in undone:
                    raise ClusterError(f"the action {action} is undone already")
                history.require(history.groups, begin_of_action(action))
                actions = [action]
            else:
                assert user is not None and since is not None
                oid = named_id("user", self._world.stored_name(user))
                begin = history.begin_of(history.groups)
                if begin > since:
                    self._say(f"The history begins at {shown_moment(begin)} UTC. Earlier actions stay.")
                found = history.actions_of(oid, max(begin, since), MAX_ACTIONS + 1)
                if len(found) > MAX_ACTIONS:
                    raise ClusterError(
                        f"{user} has taken part in more than {MAX_ACTIONS} actions since then: undo a "
                        "shorter time first"
                    )
                if not found and not self._world.exists(user):
                    self._say(f"There is no user {user}, and no action of one: check the name.")
                actions = [one for one in found if one not in ignored]
            changes = history.changes_by(actions, others)
            if action is not None and not changes:
                raise ClusterError(f"the history has no action {action}")
            calls = [parse_oid(row["call"]) for row in parked]
            unfinished = unfinished_actions(history, calls)
            payments = find_payments(history, changes, undone)
            plan = plan_undo(changes, history, history.declarations, options, payments, unfinished)
            others.sort(key=lambda change: change.at)
            last = {
                (change.oid, change.user, change.called): change
                for change in others
                if change.action not in ignored and history.image(change.oid) is not None
            }
        return plan, sorted(last.values(), key=lambda change: change.at)[-SHOWN_OTHERS:]

    def carry_out(self, plan: Plan) -> UUID:
        """Let the cluster carry the plan out; returns the id of the undo. ClusterError if it is refused."""
        from msgpack import packb

        from connserver.admin.history.reversals import reversal_of
        from connserver.protocol.records import asdict
        from partition.callbacks.causes import new_action
        from partition.group.administration.undos import MAX_OBJECTS

        reversals = sorted(
            (asdict(reversal_of(one)) for one in plan.objects), key=lambda one: int(one["oid"])
        )
        if len(reversals) > MAX_OBJECTS or len(packb(reversals)) > REQUEST_BYTES:
            raise ClusterError(
                f"{len(reversals)} objects are too many for one undo: undo a shorter time first"
            )
        self._check_still_valid(plan)
        now = time.time()
        action = new_action(now, SystemRandom()).to_bytes(16, "big")
        first = int(reversals[0]["oid"])
        request = {
            "action": action,
            "until": now + self._config.storage.history_days * DAY_S,
            "actions": [rows[0].action.bytes for rows in plan.undone],
            "reversals": reversals,
            "operator": self._operator,
        }
        # the worker knows the id, so a repeated request begins nothing new
        self._cluster.ask("worker.undo", group=self._cluster.groups.of(first), **request)
        self._wait(first, action)
        return UUID(bytes=action)

    def _check_still_valid(self, plan: Plan) -> None:
        """Refuse a plan that a payment or an erasure overtook while the operator was reading it.

        The workers check the objects again, but they cannot see the history.
        """
        from connserver.admin.history.payments import payments_among
        from connserver.admin.history.reading import open_history

        changes = [row for rows in plan.undone for row in rows]
        with open_history(self._config, self._locations, self._cluster) as history:
            touched = history.actions_since(changes)
            if history.is_any_erased(changes):
                problem = "a user's data was erased from these actions"
            elif payments_among(history, set[UUID]().union(*touched.values())) - plan.payments:
                problem = "a payment reached one of the objects"
            else:
                return
        raise ClusterError(f"nothing was undone, because {problem} in the meantime; run the command again")

    def _wait(self, first: int, action: bytes) -> None:
        """Wait for the end of an undo, which is stored beside this object."""
        until = time.monotonic() + RESULT_S
        while True:
            rows = self._world.rows("worker.undos", "undos", [self._cluster.groups.of(first)])
            row = next((row for row in rows if row["action"] == action), {"state": "in another group now"})
            if row["state"] == "refused":
                raise ClusterError(f"nothing was undone, because {row['problem']}; run the command again")
            if row["state"] == "done":
                if row["problem"]:
                    raise ClusterError(f"the undo {UUID(bytes=action)} is done, but {row['problem']}")
                return
            if time.monotonic() > until:
                raise ClusterError(
                    f"the undo {UUID(bytes=action)} is not finished yet, and continues when all groups are "
                    "served: see `cs-cluster status`"
                )
            time.sleep(POLL_INTERVAL_S)


def _check_request(history: HistoryReader, options: Options) -> None:
    if groups := history.declarations.outdated_groups:
        raise ClusterError(
            f"group {groups[0]} runs an earlier release, which cannot protect payments and credentials from "
            "an undo; upgrade the remaining nodes first"
        )
    for action in options.excluded:
        if not history.has_action(action):
            raise ClusterError(f"--except: the history has no action {action}; copy the id from the plan")


def undone_by(undos: Sequence[dict[str, Any]]) -> dict[UUID, UUID]:
    """Map the actions that are undone at present to their undos. An undo that was undone does not count."""
    undone: dict[UUID, UUID] = {}
    for row in sorted(undos, key=lambda row: bytes(row["action"]), reverse=True):
        undo = UUID(bytes=row["action"])
        if row["state"] == "running":
            raise ClusterError(f"the undo {undo} is not finished yet; try again")
        if row["state"] == "done" and undo not in undone:
            undone |= {UUID(bytes=action): undo for action in row["actions"]}
    return undone
