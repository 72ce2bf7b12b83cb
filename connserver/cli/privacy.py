"""`cs-cluster user delete` and `export`: erases a user, or collects everything that is stored about one."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from textwrap import shorten
from typing import Any, Final

import click

from connserver.cli import moderation  # noqa: F401  # adds its commands to the group
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.people import user_command
from connserver.cli.waiting import confirm
from connserver.cli.world import World, open_world
from connserver.errors import ClusterError
from connserver.protocol.conversion import to_text
from connserver.protocol.ids import format_oid, named_id, parse_oid

__all__ = ["erase", "export", "user_command"]

POLL_S: Final = 0.1
SUMMARY_CHARS: Final = 200
LISTED: Final = 10
ONLY_LOGIN_NAMES: Final = "A deleted user can be found only by login name, not by account name."
PHASES: Final = {
    "rooms": "ending the sessions and removing messages from rooms",
    "objects": "deleting the user's objects",
    "history": "removing the user from the history",
}


def export(world: World, user: str) -> dict[str, Any]:
    """Collect the data of a user, by login name; see `partition.callbacks.exports`."""
    from connserver.cluster.feature_levels import Level
    from partition.callbacks.arguments import NAME_ARGUMENT
    from partition.callbacks.exports import COLLECT, value_of

    if world.cluster.ask("status", verbose=True)["level"] < Level.PRIVACY:
        raise ClusterError(
            "users cannot be exported during an upgrade: run `cs-cluster upgrade --finish` first"
        )
    collected = world.call(named_id("user", user), "", COLLECT, {})
    document: dict[str, Any] = collected["export"]
    for call in collected["pending"]:
        arguments = dict(call["arguments"])
        name = arguments.pop(NAME_ARGUMENT, "")
        result = world.call(parse_oid(call["target"]), name, call["method"], arguments, if_exists=True)
        document["data"][call["section"]][call["key"]] = value_of(result["returned"])
    return document


def unfinished(world: World, user: str) -> dict[str, Any] | None:
    """The `phase` and `problem` of a user's erasure; None if none is in progress."""
    erasures = world.cluster.ask("worker.erasures", group=world.home("user", user), user=user)["erasures"]
    return erasures[-1] if erasures else None


def erase(
    world: World, user: str, *, wait_s: float, progress: Callable[[str], None] = lambda text: None
) -> dict[str, Any]:
    """Erase a user, by login name, and wait for that as `wait_for_erasure` does."""
    world.cluster.ask("worker.erase", group=world.home("user", user), user=user, operator=world.operator)
    return wait_for_erasure(world, user, wait_s, progress)


def wait_for_erasure(
    world: World, user: str, wait_s: float, progress: Callable[[str], None]
) -> dict[str, Any]:
    """Wait until an erasure is `done`. After `wait_s`, return its `phase` and `problem` instead."""
    deadline, reported = time.monotonic() + wait_s, ""
    while (erasure := unfinished(world, user)) is not None:
        if time.monotonic() >= deadline:
            return {**erasure, "done": False}
        if (text := _describe(erasure)) != reported:
            progress(reported := text)
        time.sleep(POLL_S)
    return {"user": user, "done": True}


def _describe(erasure: dict[str, Any]) -> str:
    return PHASES[erasure["phase"]] + (f" (waiting: {erasure['problem']})" if erasure["problem"] else "")


@user_command.command("export")
@click.argument("user", metavar="NAME")
@click.pass_context
def export_command(context: click.Context, user: str) -> None:
    """Print everything that is stored about a user, as JSON.

    \b
    Example:
      cs-cluster user export alice > alice.json
    """
    with open_world(context) as world:
        print_json(export(world, world.user(user)["user"]))


@user_command.command("delete")
@click.argument("user", metavar="NAME")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--force", is_flag=True, help="Erase what is left of a user whose user object no longer exists."
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(0),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the erasure, which continues in any case.",
)
@json_option
@click.pass_context
def delete_command(
    context: click.Context, user: str, yes: bool, force: bool, wait_s: float, as_json: bool
) -> None:
    """Erase a user and all of their data, for good.

    The erasure continues in the cluster if this command is interrupted. Run the command again to see its
    progress. Backups keep the user's data until you delete them.

    \b
    Example:
      cs-cluster user delete alice
    """

    def progress(text: str) -> None:
        echo(text, err=True)

    with open_world(context) as world:
        name = world.stored_name(user)
        exists = world.exists(name)
        is_following = not exists and unfinished(world, name) is not None
        if is_following:
            result = wait_for_erasure(world, name, wait_s, progress)
        elif exists or force:
            confirm(f"{_losses(world, name)} This cannot be undone. Erase {name}?", yes=yes)
            progress(f"erasing {name}; if this command is interrupted, repeat it with that login name")
            result = erase(world, name, wait_s=wait_s, progress=progress)
        else:
            raise ClusterError(_explain_missing(world, user))
    if as_json:
        print_json(result)
    elif result["done"] and (exists or is_following):
        echo(f"{name} is erased; backups that were made earlier still contain the user's data")
    elif result["done"]:
        echo(f"erased what was stored under the login name {name}, which may be nothing. {ONLY_LOGIN_NAMES}")
    if not result["done"]:
        raise ClusterError(
            f"the erasure of {name} continues in the cluster: {_describe(result)}. "
            f"Run `cs-cluster user delete {name}` again to follow it"
        )


def _explain_missing(world: World, user: str) -> str:
    pending = [
        erasure["user"]
        for group in world.cluster.groups
        for erasure in world.cluster.ask("worker.erasures", group=group)["erasures"]
    ]
    if pending:
        return f"there is no user {user}. These login names are being erased: {', '.join(pending[:LISTED])}"
    return (
        f"there is no user {user}. To erase what is left of a deleted user, add --force. {ONLY_LOGIN_NAMES}"
    )


def _losses(world: World, user: str) -> str:
    """What the erasure deletes, for the confirmation."""
    if not world.exists(user):
        return f"There is no user {user}; this deletes what is left under that name. {ONLY_LOGIN_NAMES}"
    fields = world.cluster.ask("object.get", oid=format_oid(named_id("user", user)))["fields"]
    summary = shorten(
        json.dumps(fields, ensure_ascii=False, default=to_text), SUMMARY_CHARS, placeholder=" …"
    )
    return f"This deletes {user} {summary}, with all data that plugins keep about the user, and its history."
