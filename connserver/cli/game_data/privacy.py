"""`cs-cluster user export` and `delete`: prints or erases everything that is stored about a user."""

from __future__ import annotations

import json
from functools import partial
from textwrap import shorten
from typing import Final

import click

from connserver.admin.client import Admin
from connserver.admin.following import continuing
from connserver.admin.objects import get_object
from connserver.admin.players.privacy import (
    FinishedErasure,
    UnfinishedErasure,
    all_erasures,
    erase_user,
    export_user,
    find_erasure,
    wait_for_erasure,
)
from connserver.admin.players.users import User, find_user, login_name_of
from connserver.cli.confirmation import run_confirmed
from connserver.cli.find import admin
from connserver.cli.game_data.user_argument import choose_user, login_option
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.vocabulary import yes_option
from connserver.cluster.admin_api.players import ERASURE_PHASES, Erasure
from connserver.errors import ClusterError
from connserver.protocol.conversion import to_text
from connserver.protocol.names import name_forms

MAX_SUMMARY_CHARS: Final = 200
MAX_LISTED_ERASURES: Final = 10
ONLY_LOGIN_NAMES: Final = "A deleted user can be found only by login name, not by account name."


@click.command("export")
@click.argument("user", metavar="NAME")
@login_option
@click.pass_context
def export_command(context: click.Context, user: str, is_login: bool) -> None:
    """Print everything that is stored about a user, as JSON.

    \b
    Example:
      cs-cluster user export alice > alice.json
    """
    with admin(context) as cluster:
        user = choose_user(cluster, user, is_login=is_login, is_irreversible=True)
        export = export_user(cluster, user)
    print_json(export)


@click.command("delete")
@click.argument("user", metavar="NAME")
@yes_option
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
@login_option
@json_option
@click.pass_context
def delete_command(
    context: click.Context, user: str, yes: bool, force: bool, wait_s: float, is_login: bool, as_json: bool
) -> None:
    """Erase a user and all of their data permanently.

    The erasure continues in the cluster if this command is interrupted. Run the command again to see its
    progress. Backups keep the user's data until you delete them.

    \b
    Example:
      cs-cluster user delete alice
    """
    with admin(context) as cluster:
        if not _names_erased_user(cluster, user, force=force):
            user = choose_user(cluster, user, is_login=is_login, harms=True, is_irreversible=True)
        name = login_name_of(cluster, user)
        stored = find_user(cluster, name)
        is_resuming = stored is None and find_erasure(cluster, name) is not None
        if is_resuming:
            result = _follow(cluster, name, wait_s)
        elif stored is not None or force:
            result = _confirm_and_erase(cluster, name, yes=yes)
            if not result.done:
                result = _follow(cluster, name, wait_s)
        else:
            raise ClusterError(_explain_missing(cluster, user))
    if as_json:
        print_json(result)
    elif result.done and (stored is not None or is_resuming):
        echo(f"{name} is erased; backups that were made earlier still contain the user's data")
    elif result.done:
        echo(f"erased what was stored under the login name {name}, which may be nothing. {ONLY_LOGIN_NAMES}")
    if isinstance(result, Erasure):
        raise ClusterError(
            f"the erasure of {name} continues in the cluster: {_describe_phase(result)}. "
            f"Run `cs-cluster user delete {name}` again to follow it"
        )


COMMANDS: Final = (export_command, delete_command)


def _confirm_and_erase(cluster: Admin, name: str, *, yes: bool) -> FinishedErasure | UnfinishedErasure:
    def question() -> str:
        loss = _describe_loss(cluster, name, find_user(cluster, name))
        return f"{loss} This cannot be undone. Erase {name}?"

    def erase() -> FinishedErasure | UnfinishedErasure:
        echo(f"erasing {name}; if this command is interrupted, repeat it with that login name", err=True)
        return erase_user(cluster, name, must_exist=False, timeout_s=0)

    return run_confirmed(cluster, question, erase, yes=yes)


def _names_erased_user(cluster: Admin, name: str, *, force: bool) -> bool:
    """Whether `name` means what is left of a user, although another player may display it by now."""
    if find_user(cluster, name) is not None:
        return False
    return force or find_erasure(cluster, name_forms(name)[-1]) is not None


def _follow(cluster: Admin, name: str, wait_s: float) -> FinishedErasure | UnfinishedErasure:
    say = partial(echo, err=True)
    with continuing(say):
        return wait_for_erasure(cluster, name, wait_s, lambda erasure: say(_describe_phase(erasure)))


def _describe_phase(erasure: Erasure) -> str:
    return ERASURE_PHASES[erasure.phase] + (f" (waiting: {erasure.problem})" if erasure.problem else "")


def _explain_missing(cluster: Admin, user: str) -> str:
    if erasures := all_erasures(cluster):
        names = ", ".join(erasure.user for erasure in erasures[:MAX_LISTED_ERASURES])
        return f"there is no user {user}. These login names are being erased: {names}"
    return (
        f"there is no user {user}. To erase what is left of a deleted user, add --force. {ONLY_LOGIN_NAMES}"
    )


def _describe_loss(cluster: Admin, name: str, stored: User | None) -> str:
    """Say what the erasure deletes, for the confirmation."""
    if stored is None:
        return f"There is no user {name}; this deletes what is left under that name. {ONLY_LOGIN_NAMES}"
    fields = json.dumps(get_object(cluster, stored.oid).fields, ensure_ascii=False, default=to_text)
    summary = shorten(fields, MAX_SUMMARY_CHARS, placeholder=" …")
    return f"This deletes {name} {summary}, with all data that plugins keep about the user, and its history."
