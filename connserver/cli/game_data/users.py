"""`cs-cluster user …`: users, their roles, credentials and history. See also `moderation` and `privacy`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import click

from connserver.admin.changes import user_history
from connserver.admin.players.users import (
    User,
    Users,
    change_roles,
    create_key,
    create_token,
    list_users,
    reset_password,
)
from connserver.cli.find import admin
from connserver.cli.game_data import moderation, privacy
from connserver.cli.game_data.history import print_history
from connserver.cli.game_data.player_details import show_command
from connserver.cli.game_data.player_limit import limit_command
from connserver.cli.game_data.time_options import PAST_TIME
from connserver.cli.game_data.user_argument import choose_user, login_option
from connserver.cli.output import (
    Column,
    TerminalProgress,
    console,
    echo,
    json_option,
    print_json,
    record_table,
)
from connserver.protocol.model import is_name
from connserver.protocol.names import user_name_problem
from connserver.util.quantities import counted

COLUMNS: Final[list[Column[User]]] = [
    ("user", lambda user: f"{user.user} ({user.account})" if isinstance(user.account, str) else user.user),
    ("display name", lambda user: user.display_name or ""),
    ("object", lambda user: user.oid),
    ("client", lambda user: "connected" if user.connected else "away"),
    ("rooms", lambda user: ", ".join(user.rooms)),
    ("roles", lambda user: ", ".join(user.roles)),
]


@click.group("user", commands=[*moderation.COMMANDS, *privacy.COMMANDS, limit_command, show_command])
def user_command() -> None:
    """Manage users: roles, passwords, tokens, history and moderation (bans, mutes and reports).

    NAME is a login name, an account name or a display name. If several players have that name, the
    command lists them and changes nothing.

    \b
    Examples:
      cs-cluster user list --search ann
      cs-cluster user show ann
      cs-cluster user role alice --add builder
      cs-cluster user ban alice --for 2h --because "spam"
      cs-cluster user history alice
    """


@user_command.command("list")
@click.option(
    "--search",
    metavar="TEXT",
    default="",
    help="List only users whose login name, account name or display name contains this text. "
    "Accents are ignored.",
)
@click.option(
    "--after", default="", metavar="NEXT", help="Pagination cursor: the `next` value of the previous page."
)
@click.option("--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Users per page.")
@click.option("--online", is_flag=True, help="List only the users who are connected.")
@json_option
@click.pass_context
def list_users_command(
    context: click.Context, search: str, after: str, limit: int, online: bool, as_json: bool
) -> None:
    """List all stored users, online or offline.

    Each call returns one page; use --after to get the next.

    \b
    Example:
      cs-cluster user list --search ann
    """
    with admin(context) as cluster:
        page = list_users(cluster, search, after, limit, online)
        with TerminalProgress() as progress:
            while (search or online) and page.next and len(page.users) < limit:  # pages can be short
                progress.show(f"searching: {counted(len(page.users), 'user')} so far")
                more = list_users(cluster, search, page.next, limit - len(page.users), online)
                page = Users([*page.users, *more.users], more.next, more.total)
    if as_json:
        print_json(page)
        return
    console().print(record_table(COLUMNS, page.users))
    if page.next:
        echo(f"there are more users; continue with --after {page.next}", err=True)


@user_command.command("role")
@click.argument("user", metavar="NAME")
@click.option("--add", metavar="ROLE", multiple=True, help="Grant this role. Repeatable.")
@click.option("--remove", metavar="ROLE", multiple=True, help="Revoke this role. Repeatable.")
@login_option
@json_option
@click.pass_context
def role_command(
    context: click.Context,
    user: str,
    add: tuple[str, ...],
    remove: tuple[str, ...],
    is_login: bool,
    as_json: bool,
) -> None:
    """Show, grant or revoke the roles of user NAME.

    Roles granted here are added to those that come with the user's login. A change takes effect immediately
    in all of the user's sessions. The user does not have to be online.

    \b
    Examples:
      cs-cluster user role alice
      cs-cluster user role alice --add builder --remove visitor
    """
    with admin(context) as cluster:
        user = choose_user(cluster, user, is_login=is_login, harms=bool(remove), is_irreversible=bool(add))
        granted = change_roles(cluster, user, add, remove)
    if as_json:
        print_json(granted)
        return
    echo(f"{granted.user}: {', '.join(granted.roles) or 'no roles except those of the login'}")
    if not granted.known:
        echo(f"no user has logged in as {granted.user} yet; check the name")


@user_command.command("reset-password")
@click.argument("name", metavar="NAME")
@click.option(
    "--keep-identities",
    is_flag=True,
    help="Keep linked identities and the e-mail address. Use this only if the account was not stolen.",
)
@click.option(
    "--account-name",
    metavar="NAME",
    default="",
    help="The account name for a player who has none, such as a guest. Default: a random one.",
)
@login_option
@json_option
@click.pass_context
def reset_password_command(
    context: click.Context, name: str, keep_identities: bool, account_name: str, is_login: bool, as_json: bool
) -> None:
    """Give player NAME a new random password, and print it.

    For games that use `Accounts`. All of the player's devices are signed out, and identities and the e-mail
    address are unlinked because a thief may have added them. The password expires unless it is used within
    seven days. Make sure that its recipient owns the account.

    A player who has never registered, such as a guest who has lost their device key, also gets an account
    name.

    \b
    Examples:
      cs-cluster user reset-password alice
      cs-cluster user reset-password LOGIN_NAME --account-name bob
    """
    with admin(context) as cluster:
        name = choose_user(cluster, name, is_login=is_login, harms=True, is_irreversible=True)
        reset = reset_password(cluster, name, keep_identities, account_name)
    if not reset.signed_out:
        echo(
            "warning: the player's devices can still log in, because the game's own copy of `Accounts` "
            "does not sign them out",
            err=True,
        )
    if as_json:
        print_json(reset)
        return
    if reset.signed_out:
        unlinked = "" if keep_identities else " and identities are unlinked, including any e-mail address"
        echo(f"{reset.account} ({reset.user}): all devices are signed out{unlinked}", err=True)
    echo(f"the player signs in with the account name {reset.account} and this password:", err=True)
    echo(reset.password)


@user_command.command("token")
@click.argument("user", metavar="NAME")
@click.option(
    "--role", "roles", metavar="ROLE", multiple=True, help="Include this role in the token. Repeatable."
)
@click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=30,
    show_default=True,
    help="Days until the token expires.",
)
@click.pass_context
def token_command(context: click.Context, user: str, roles: tuple[str, ...], days: int) -> None:
    """Print a login token for user NAME.

    For clusters with `[auth] provider = "hmac"`. Anyone who holds the token can log in as NAME until it
    expires. The cluster does not have to be running.

    \b
    Example:
      cs-cluster user token alice --role builder
    """
    if problem := user_name_problem(user):
        raise click.BadParameter(problem, param_hint="NAME")
    _check_roles(roles)
    with admin(context, lazy=True) as cluster:
        token = create_token(cluster, user, days, roles)
    echo(token)


@user_command.command("key")
@click.option(
    "--role", "roles", metavar="ROLE", multiple=True, help="Grant this role to the key's user. Repeatable."
)
@click.pass_context
def key_command(context: click.Context, roles: tuple[str, ...]) -> None:
    """Create an API key with which a program can log in.

    For games that use `Accounts`, where players also log in with keys. The key belongs to a new user, whose
    name is printed to standard error. The program sends the key as `token`, or over HTTP as `Authorization:
    Bearer KEY`.

    \b
    Example:
      cs-cluster user key --role cashier >shop.key
    """
    _check_roles(roles)
    with admin(context, lazy=True) as cluster:
        created = create_key(cluster, roles)
    echo(f"{created.user} logs in with this key", err=True)
    echo(created.key)


@user_command.command("history")
@click.argument("user", metavar="NAME")
@click.option("--at", type=PAST_TIME, help="Show the user's object as it was at this time.")
@click.option("--since", type=PAST_TIME, help="List only actions that started after this time.")
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=50,
    show_default=True,
    help="Maximum number of actions to list.",
)
@login_option
@json_option
@click.pass_context
def user_history_command(
    context: click.Context,
    user: str,
    at: str | None,
    since: str | None,
    limit: int,
    is_login: bool,
    as_json: bool,
) -> None:
    """Show the actions performed by or on user NAME.

    This includes what others did to the user, such as a ban. Each action is listed with all of its changes,
    including those to other users' objects. Timers are omitted, but not what their runs changed. Requires
    `history_days` under [storage].

    TIME is like 2h, 14:05 or "yesterday 6pm UTC". In scripts and with --yes, it needs its zone.

    \b
    Examples:
      cs-cluster user history alice --since 14:05
      cs-cluster user history alice --at 2h
    """
    with admin(context) as cluster:
        user = choose_user(cluster, user, is_login=is_login)
        history = user_history(cluster, user, at, since, limit)
    print_history(history, as_json=as_json)


def _check_roles(roles: Iterable[str]) -> None:
    for role in roles:
        if not is_name(role):
            raise click.BadParameter(f"{role!r} is not a valid role name", param_hint="--role")
