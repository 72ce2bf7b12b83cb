"""`cs-cluster ledger …`: finds payments and decisions, and gives a payment to a player."""

from __future__ import annotations

import sys
from typing import Final

import click

from connserver.admin.ledger import LedgerEntry, assign_payment, list_entries
from connserver.admin.times import iso_time
from connserver.cli.find import admin
from connserver.cli.game_data.user_argument import choose_user, login_option
from connserver.cli.output import ChangingText, Column, console, echo, json_option, print_json, record_table

COLUMNS: Final[list[Column[LedgerEntry]]] = [
    ("id", lambda entry: entry.id),
    ("time", lambda entry: iso_time(int(entry.at))),
    ("type", lambda entry: f"{entry.type}:{entry.source}"),
    ("for", lambda entry: entry.object_name or entry.object),
    ("what", lambda entry: entry.summary),
    ("state", lambda entry: f"{entry.state}: {entry.problem}" if entry.problem else entry.state),
    ("delivered", lambda entry: entry.delivered),
]


@click.group("ledger")
def ledger_command() -> None:
    """Find payments, bans and erasures, which outlast a restore.

    \b
    Examples:
      cs-cluster ledger list --search order-71
      cs-cluster ledger assign 5e1f9c03a2b47d18 --to alice
    """


@ledger_command.command("list")
@click.option(
    "--search", default="", metavar="TEXT", help="An order number, or any text or player of a recent payment."
)
@click.option("--user", default="", metavar="NAME", help="List only this player's entries.")
@login_option
@json_option
@click.pass_context
def list_command(context: click.Context, search: str, user: str, is_login: bool, as_json: bool) -> None:
    """List entries of the ledger, oldest first.

    \b
    Examples:
      cs-cluster ledger list --search order-71
      cs-cluster ledger list --user alice
    """
    progress = ChangingText()
    with admin(context) as cluster:
        user = user and choose_user(cluster, user, is_login=is_login)
        progress.show("reading the ledger")
        entries = list_entries(cluster, search, user, limit=sys.maxsize).entries[::-1]
    progress.show("")
    if as_json:
        print_json({"entries": entries})
    elif entries:
        console().print(record_table(COLUMNS, entries))
    else:
        echo("The ledger has no such entry.")


@ledger_command.command("assign")
@click.argument("entry", metavar="ID")
@click.option("--to", "user", required=True, metavar="NAME", help="The player who receives it.")
@login_option
@json_option
@click.pass_context
def assign_command(context: click.Context, entry: str, user: str, is_login: bool, as_json: bool) -> None:
    """Give a payment that has failed, or was left out, to a player.

    The player gets it once, even if its provider sends it again. `cs-cluster parked list` shows the ID.

    \b
    Example:
      cs-cluster ledger assign 5e1f9c03a2b47d18 --to alice
    """
    with admin(context) as cluster:
        row = assign_payment(cluster, entry, choose_user(cluster, user, is_login=is_login, harms=True))
    if as_json:
        print_json(row)
    elif row.state == "applied":
        echo(f"{row.user} has received the {row.type} {row.reference}.")
    else:
        echo(f"The {row.type} is on its way to {row.user}; see `cs-cluster ledger list`.")
