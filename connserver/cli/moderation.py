"""`cs-cluster user ban`, `mute`, `reports` and so on: what moderators do, for operators.

`Chat` and `Moderation` of `connserver.parts` do it, in the plugins of the running cluster. If several plugins
have one of them, each gets the penalty. The functions return what `--json` prints.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Final

import click

from connserver.admin.times import Duration
from connserver.cli.output import console, echo, json_option, print_json, table
from connserver.cli.people import user_command
from connserver.cli.world import World, open_world
from connserver.errors import ClusterError
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.names import DISMISS, FIND_REMNANT, JUDGE, JUDGE_REMNANT, LIST_REPORTS, TOMBSTONE

PAGE: Final = 100
PARTICIPLES: Final = {"ban": "banned", "mute": "muted"}


def judge(
    world: World,
    user: str,
    penalty: str,
    *,
    for_s: float | None = None,
    because: str = "",
    by: str = "operator",
) -> dict[str, Any]:
    """Mute or ban a user for a time, or for ever with None; 0 ends it. `penalty`: "mute" or "ban".

    Returns `user`, `penalty`, `until` (None: for ever), `because`, `by`, and whether the user `had` it.
    """
    user = world.stored_name(user)
    fields = {"penalty": penalty, "for_s": for_s, "because": because, "by": by}
    try:
        answers = [_judge_in(world, part, user, fields) for part in _parts(world, user)]
    except ClusterError as error:
        if str(error).startswith("not_found"):
            raise ClusterError(f"no user has logged in as {user} yet; check the name") from None
        raise
    last = answers[-1]
    return {**last, "until": _shown(last["until"]), "had": any(answer["had"] for answer in answers)}


def _judge_in(world: World, part: str, user: str, fields: dict[str, Any]) -> Any:
    """Set the penalty in one part. That also works for an erased user with a penalty or an open case."""
    try:
        return _call(world, f"user:{user}", f"{part}.{JUDGE}", fields)
    except ClusterError as error:
        if not str(error).startswith("not_found"):
            raise
    tombstone = f"{part.partition('.')[2]}-{TOMBSTONE}:{format_oid(named_id('user', user))}"
    remnant = parse_oid(_call(world, tombstone, f"{part}.{FIND_REMNANT}", {})["result"])
    return world.call(remnant, "", f"{part}.{JUDGE_REMNANT}", {"name": user, "order": fields})


def reports(world: World, *, skip: int = 0, limit: int = 50) -> dict[str, Any]:
    """The users who were reported, the last one first: `reports`, and whether there are `more`.

    Each has the `name`, the `count` of those who have reported the user, their `reports`, and the lines that
    the user has `said`.
    """
    found = list(islice(_cases(world), skip, skip + limit + 1))
    return {"reports": found[:limit], "more": len(found) > limit}


def dismiss(world: World, user: str) -> dict[str, Any]:
    """Take a user off the list of reports. Returns `user`, and whether it was there (`dismissed`)."""
    user = world.stored_name(user)
    answers = [_call(world, _desk(part), f"{part}.{DISMISS}", {"player": user}) for part in _parts(world)]
    return {"user": user, "dismissed": any(answer["result"] for answer in answers)}


def _cases(world: World) -> Iterator[dict[str, Any]]:
    for part in _parts(world):
        after = 0
        while True:
            fields = {"after": after, "count": PAGE}
            answer = _call(world, _desk(part), f"{part}.{LIST_REPORTS}", fields)
            for case in answer["reports"]:
                filed = [{**report, "at": _shown(report["at"])} for report in case["reports"]]
                # a worker of the previous release has the lines only in the reports
                said = case.get("said") or [text for report in filed[-1:] for text in report["said"]]
                yield {"name": case["name"], "count": case["count"], "reports": filed, "said": said}
            after = answer["next"]
            if not after:
                break


def _parts(world: World, user: str = "") -> list[str]:
    """The parts that moderate, such as "gems.chat"; ClusterError if there is none."""
    group = world.home("user", user)
    methods = world.cluster.ask("worker.internals", group=group, ending=f".{JUDGE}")["methods"]
    if not methods:
        raise ClusterError(
            "no plugin of this cluster can do that: add `Chat` or `Moderation` of connserver.parts to one, "
            "as docs/chat.md shows"
        )
    return [method.removesuffix(f".{JUDGE}") for method in methods]


def _shown(time: float | None) -> str | None:
    """A time in Unix seconds, as in other JSON."""
    if time is None:
        return None
    return datetime.fromtimestamp(time, UTC).replace(tzinfo=None).isoformat(timespec="seconds") + "Z"


def _desk(part: str) -> str:
    """The object that collects the reports of a part."""
    name = part.partition(".")[2]
    return f"{name}-desk:{name}"


def _call(world: World, target: str, method: str, fields: dict[str, Any]) -> Any:
    """Run an internal method on the named object KIND:NAME."""
    kind, _, name = target.partition(":")
    return world.call(named_id(kind, name), name, method, fields)


# --- commands -------------------------------------------------------------------------------------------

_for = click.option(
    "--for", "duration", type=Duration(), help="Duration, such as 30m, 2h or 7d. Default: permanent."
)
_because = click.option("--because", metavar="TEXT", default="", help="The reason, shown to the player.")


@user_command.command("ban")
@click.argument("user", metavar="NAME")
@_for
@_because
@json_option
@click.pass_context
def ban_command(
    context: click.Context, user: str, duration: timedelta | None, because: str, as_json: bool
) -> None:
    """Ban user NAME: end their sessions and reject new logins.

    The client receives the reason and the expiry time. Requires `Chat` or `Moderation` in a plugin.

    \b
    Example:
      cs-cluster user ban alice --for 2h --because "spam in the lobby"
    """
    _begin(context, user, "ban", duration, because, as_json=as_json)


@user_command.command("unban")
@click.argument("user", metavar="NAME")
@json_option
@click.pass_context
def unban_command(context: click.Context, user: str, as_json: bool) -> None:
    """Lift the ban on user NAME, so that they can log in again.

    \b
    Example:
      cs-cluster user unban alice
    """
    _end(context, user, "ban", as_json=as_json)


@user_command.command("mute")
@click.argument("user", metavar="NAME")
@_for
@_because
@json_option
@click.pass_context
def mute_command(
    context: click.Context, user: str, duration: timedelta | None, because: str, as_json: bool
) -> None:
    """Mute user NAME, who can still play but cannot chat.

    \b
    Example:
      cs-cluster user mute alice --for 30m --because "please be friendly"
    """
    _begin(context, user, "mute", duration, because, as_json=as_json)


@user_command.command("unmute")
@click.argument("user", metavar="NAME")
@json_option
@click.pass_context
def unmute_command(context: click.Context, user: str, as_json: bool) -> None:
    """Lift the mute on user NAME.

    \b
    Example:
      cs-cluster user unmute alice
    """
    _end(context, user, "mute", as_json=as_json)


@user_command.command("reports")
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=50,
    show_default=True,
    help="Maximum number of users to list.",
)
@json_option
@click.pass_context
def reports_command(context: click.Context, limit: int, as_json: bool) -> None:
    """List reported users and their messages, most recent first.

    Muting or banning a user removes them from the list, as does `cs-cluster user dismiss`.

    \b
    Example:
      cs-cluster user reports
    """
    with open_world(context) as world:
        found = reports(world, limit=limit)
    if as_json:
        print_json(found)
        return
    if not found["reports"]:
        echo("no user is reported")
        return
    rows = [_table_row(case) for case in found["reports"]]
    console().print(table(("last (UTC)", "user", "reports", "by", "because", "has said"), rows))
    if found["more"]:
        echo("there are more; --limit shows them", err=True)


@user_command.command("dismiss")
@click.argument("user", metavar="NAME")
@json_option
@click.pass_context
def dismiss_command(context: click.Context, user: str, as_json: bool) -> None:
    """Dismiss the reports against user NAME without a penalty.

    \b
    Example:
      cs-cluster user dismiss alice
    """
    with open_world(context) as world:
        done = dismiss(world, user)
    if as_json:
        print_json(done)
    else:
        echo(f"{done['user']}: {'taken off the list' if done['dismissed'] else 'not on the list'}")


def _table_row(case: dict[str, Any]) -> tuple[Any, ...]:
    """A case with its latest report. It has none if all reporters whose reports it kept were erased."""
    latest = max(
        case["reports"], key=lambda report: report["at"], default={"at": "", "by": "", "because": ""}
    )
    said = " / ".join(case["said"])
    return _on_screen(latest["at"]), case["name"], case["count"], latest["by"], latest["because"], said


def _begin(
    context: click.Context,
    user: str,
    penalty: str,
    duration: timedelta | None,
    because: str,
    *,
    as_json: bool,
) -> None:
    for_s = None if duration is None else duration.total_seconds()
    with open_world(context) as world:
        done = judge(world, user, penalty, for_s=for_s, because=because)
    if as_json:
        print_json(done)
        return
    end = f"until {_on_screen(done['until'])} UTC" if done["until"] else "for ever"
    echo(f"{done['user']}: {PARTICIPLES[penalty]} {end}")


def _end(context: click.Context, user: str, penalty: str, *, as_json: bool) -> None:
    with open_world(context) as world:
        done = judge(world, user, penalty, for_s=0)
    if as_json:
        print_json(done)
    else:
        state = "{} is not {} any more" if done["had"] else "{} was not {}"
        echo(state.format(done["user"], PARTICIPLES[penalty]))


def _on_screen(time: str) -> str:
    return time.replace("T", " ").removesuffix("Z")
