"""`cs-cluster session …`, `user …`, `room …` and `call …`: users of the running world, and parked calls."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any, Final

import click

from connserver.admin.calls import list_parked_calls
from connserver.admin.client import RetryingAdmin
from connserver.admin.rooms import close_room, get_room
from connserver.auth.player_keys import player_of
from connserver.admin.accounts import account_of, find_account
from connserver.cli.find import admin, load
from connserver.admin.times import Moment
from connserver.cli.output import console, counted, echo, json_option, print_json, table
from connserver.cli.screen import as_typed
from connserver.admin.tokens import signed
from connserver.cli.world import World, open_world
from connserver.client.keeping import new_key
from connserver.errors import ClusterError
from connserver.protocol.ids import named_id, parse_oid
from connserver.protocol.model import is_name
from connserver.protocol.names import RESET_PASSWORD, user_name_problem

DAY_S: Final = 86_400


def resolve_user(world: World, name: str) -> str:
    """Return the login name of the existing user with this login name or registered account name."""
    user = world.stored_name(name)
    if not world.change_roles(user, (), ())["known"]:
        raise ClusterError(
            f"no user has the login name or account name {name!r}; look for it with `cs-cluster user list "
            "--search TEXT`"
        )
    return user


@click.group("session")
def session_command() -> None:
    """List sessions, or disconnect a user.

    \b
    Examples:
      cs-cluster session list
      cs-cluster session kick alice
    """


@session_command.command("list")
@click.option("--user", metavar="NAME", help="List only this user's sessions.")
@json_option
@click.pass_context
def list_sessions_command(context: click.Context, user: str | None, as_json: bool) -> None:
    """List sessions, including disconnected ones that can resume.

    \b
    Example:
      cs-cluster session list --user alice
    """
    with open_world(context) as world:
        rows = world.sessions(user)
    if as_json:
        print_json({"sessions": rows})
        return
    shown = [
        (
            row["session"],
            row["user"],
            row["oid"],
            "connected" if row["connected"] else "away",
            ", ".join(row["rooms"]),
        )
        for row in rows
    ]
    console().print(table(("session", "user", "object", "client", "rooms"), shown))


@session_command.command("kick")
@click.argument("user")
@json_option
@click.pass_context
def kick_command(context: click.Context, user: str, as_json: bool) -> None:
    """End all sessions of USER, who can log in again.

    \b
    Example:
      cs-cluster session kick alice
    """
    with open_world(context) as world:
        answer = world.end_sessions(user)
    if as_json:
        print_json(answer)
    elif not answer["sessions"]:
        raise ClusterError(f"{answer['user']} has no session; `cs-cluster session list` shows all sessions")
    else:
        echo(f"{answer['user']}: ended {answer['sessions']} sessions")


@click.group("user")
def user_command() -> None:
    """Manage users: roles, passwords, tokens, history and moderation (bans, mutes and reports).

    NAME is a login name or, in a game with `Accounts`, the account name that the player registered.

    \b
    Examples:
      cs-cluster user list --search ann
      cs-cluster user role alice --add builder
      cs-cluster user ban alice --for 2h --because "spam"
      cs-cluster user history alice
    """


@user_command.command("list")
@click.option(
    "--search",
    metavar="TEXT",
    default="",
    help="List only users whose login name or account name contains this text.",
)
@click.option(
    "--after", default="", metavar="NEXT", help="Pagination cursor: the `next` value of the previous page."
)
@click.option("--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Users per page.")
@json_option
@click.pass_context
def list_users_command(context: click.Context, search: str, after: str, limit: int, as_json: bool) -> None:
    """List all stored users, online or offline.

    Each call returns one page; use --after to get the next.

    \b
    Example:
      cs-cluster user list --search ann
    """
    with open_world(context) as world:
        answer = world.users(search, after, limit)
    if as_json:
        print_json(answer)
        return
    shown = [
        (
            f"{row['user']} ({row['account']})" if "account" in row else row["user"],
            row["oid"],
            "connected" if row["connected"] else "away",
            ", ".join(row["rooms"]),
            ", ".join(row["roles"]),
        )
        for row in answer["users"]
    ]
    console().print(table(("user", "object", "client", "rooms", "roles"), shown))
    if answer["next"]:
        echo(f"there are more users; continue with --after {answer['next']}", err=True)


@user_command.command("role")
@click.argument("user", metavar="NAME")
@click.option("--add", metavar="ROLE", multiple=True, help="Grant this role. Repeatable.")
@click.option("--remove", metavar="ROLE", multiple=True, help="Revoke this role. Repeatable.")
@json_option
@click.pass_context
def role_command(
    context: click.Context, user: str, add: tuple[str, ...], remove: tuple[str, ...], as_json: bool
) -> None:
    """Show, grant or revoke the roles of user NAME.

    Roles granted here are added to those that come with the user's login. A change takes effect immediately
    in all of the user's sessions. The user does not have to be online.

    \b
    Examples:
      cs-cluster user role alice
      cs-cluster user role alice --add builder --remove visitor
    """
    with open_world(context) as world:
        answer = world.change_roles(user, add, remove)
    if as_json:
        print_json(answer)
        return
    echo(f"{answer['user']}: {', '.join(answer['roles']) or 'no roles except those of the login'}")
    if not answer["known"]:
        echo(f"no user has logged in as {answer['user']} yet; check the name")


@user_command.command("reset-password")
@click.argument("name", metavar="NAME")
@click.option(
    "--keep-identities",
    is_flag=True,
    help="Keep linked identities, such as a Google account. Use this only if the account was not stolen.",
)
@json_option
@click.pass_context
def reset_password_command(context: click.Context, name: str, keep_identities: bool, as_json: bool) -> None:
    """Give account NAME a new random password, and print it.

    For games that use `Accounts`. All of the player's devices are signed out, and identities are unlinked
    because a thief may have added them. The password expires unless it is used within seven days. Make sure
    that its recipient owns the account.

    \b
    Example:
      cs-cluster user reset-password alice
    """
    with open_world(context) as world:
        answer = reset_password(world, name, keep_identities=keep_identities)
    if not answer["signed_out"]:
        echo(
            "warning: the player's devices can still log in, because the cluster's upgrade is not finished; "
            "reset the password again after `cs-cluster upgrade --finish`",
            err=True,
        )
    if as_json:
        print_json(answer)
        return
    if answer["signed_out"]:
        unlinked = "" if keep_identities else " and identities are unlinked"
        echo(f"{answer['account']} ({answer['user']}): all devices are signed out{unlinked}", err=True)
    echo(answer["password"])


def reset_password(world: World, name: str, *, keep_identities: bool = False) -> dict[str, Any]:
    """Reset the password of the user with this account name or login name. Returns what `--json` prints."""
    account = find_account(world.cluster, name) or account_of(world.cluster, resolve_user(world, name))
    if account is None:
        raise ClusterError(f"{name} has no password: the player has not registered an account name")
    method, fields = f"{account.part}.{RESET_PASSWORD}", {"keep_identities": keep_identities}
    answer = world.call(account.oid, "", method, fields)
    return {"user": account.user, "account": account.name, "signed_out": False, **answer}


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
    (token,) = signed(load(context).auth, [user], days * DAY_S, roles)
    echo(token)


def _check_roles(roles: Iterable[str]) -> None:
    wrong = next((role for role in roles if not is_name(role)), None)
    if wrong is not None:
        raise click.BadParameter(f"{wrong!r} is not a valid name of a role", param_hint="--role")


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
    provider = load(context).auth.provider
    if provider not in ("plugin", "anonymous"):
        raise ClusterError(
            f"players have no keys with [auth] provider = {provider!r}: use `cs-cluster user token`, or a "
            "token of the provider"
        )
    key = new_key()
    player = player_of(key)
    if roles:
        with open_world(context) as world:
            world.change_roles(player, roles, ())
    echo(f"{player} logs in with this key", err=True)
    echo(key)


@user_command.command("history")
@click.argument("user", metavar="NAME")
@click.option("--at", type=Moment(), help="Show the user's object as it was at this time.")
@click.option("--since", type=Moment(), help="List only actions that started after this time.")
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=50,
    show_default=True,
    help="Maximum number of actions to list.",
)
@json_option
@click.pass_context
def user_history_command(
    context: click.Context, user: str, at: datetime | None, since: datetime | None, limit: int, as_json: bool
) -> None:
    """Show the actions performed by or on user NAME.

    This includes what others did to the user, such as a ban. Each action is listed with all of its changes,
    including those to other users' objects. Requires `history_days` under [storage].

    TIME is either a UTC time, such as "2026-12-22 14:05" or 14:05, or an age, such as 90m, 2h or 3d.

    \b
    Examples:
      cs-cluster user history alice --since 14:05
      cs-cluster user history alice --at 2h
    """
    from connserver.cli.history.listing import show_changes, state_of
    from connserver.admin.history.reading import open_history
    from connserver.config import Locations

    config = load(context)
    locations = Locations(config)
    with RetryingAdmin(config, locations) as cluster, open_history(config, locations, cluster) as history:
        oid = named_id("user", World(cluster).stored_name(user))
        if at is not None:
            print_json(state_of(history, oid, at), pretty=not as_json)
            return
        changes, is_more = history.last_actions(oid, since, limit)
    show_changes(changes, is_more=is_more, as_json=as_json)


@click.group("room")
def room_command() -> None:
    """List rooms and their members, and close rooms.

    \b
    Examples:
      cs-cluster room list
      cs-cluster room who lobby
      cs-cluster room close match:k3f9
    """


@room_command.command("list")
@json_option
@click.pass_context
def list_rooms_command(context: click.Context, as_json: bool) -> None:
    """List all rooms.

    Shows each room's member and spectator counts, latest sequence number (seq) and number of retained events.
    A room whose kind is declared by a plugin also has an object; `cs-cluster object get OBJECT` shows its
    state.

    \b
    Example:
      cs-cluster room list --json
    """
    with open_world(context) as world:
        rows = list(world.rows("worker.rooms", "rooms"))
    rows.sort(key=lambda row: str(row["room"]))
    if as_json:
        print_json({"rooms": rows})
        return
    columns = ("room", "members", "spectators", "seq", "kept", "group", "object")
    console().print(table(columns, [[row.get(column, 0) for column in columns] for row in rows]))


@room_command.command("who")
@click.argument("room")
@click.option("--spectators", is_flag=True, help="List spectators instead of members.")
@json_option
@click.pass_context
def who_command(context: click.Context, room: str, spectators: bool, as_json: bool) -> None:
    """List the members of ROOM, sorted by name.

    \b
    Example:
      cs-cluster room who lobby
    """
    with open_world(context) as world:
        answer = world.members(room, spectators=spectators)
    if as_json:
        print_json(answer)
    else:
        for name in answer["members"]:
            echo(name)


@room_command.command("close")
@click.argument("room")
@json_option
@click.pass_context
def close_command(context: click.Context, room: str, as_json: bool) -> None:
    """Close ROOM and delete its events and state.

    All members are removed from the room.

    \b
    Example:
      cs-cluster room close match:k3f9
    """
    with admin(context) as cluster:
        events = get_room(cluster, room).kept
        closed = close_room(cluster, room)
    if as_json:
        print_json(closed)
    else:
        members, deleted = counted(closed.members, "member"), counted(events, "stored event")
        echo(f"{closed.room}: closed, with {members}; deleted {deleted}")


@click.group("call")
def call_command() -> None:
    """List and retry parked calls.

    A call between objects is parked when its `then` handler fails. It is kept until a retry succeeds.

    \b
    Examples:
      cs-cluster call list
      cs-cluster call retry 00fe800000000001
    """


@call_command.command("list")
@json_option
@click.pass_context
def list_calls_command(context: click.Context, as_json: bool) -> None:
    """List parked calls and their incidents.

    \b
    Example:
      cs-cluster call list
    """
    with admin(context) as cluster:
        parked = list_parked_calls(cluster)
    if as_json:
        print_json(parked)
        return
    rows = [(call.call, call.then, call.object, call.user, call.incident) for call in parked.calls]
    console().print(table(("call", "then", "object", "user", "incident"), rows))
    if rows:
        text = (
            "`cs-cluster logs --incident N` shows the error; `cs-cluster call retry CALL` runs a call again"
        )
        echo(as_typed(text))


@call_command.command("retry")
@click.argument("call")
@json_option
@click.pass_context
def retry_command(context: click.Context, call: str, as_json: bool) -> None:
    """Run the `then` handler of a parked call again.

    Fix the cause of the failure first.

    \b
    Example:
      cs-cluster call retry 00fe800000000001
    """
    try:
        oid = parse_oid(call)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="CALL") from None
    with open_world(context) as world:
        answer = world.retry_call(oid)
    if as_json:
        print_json(answer)
    else:
        echo(f"{answer['call']}: done")
