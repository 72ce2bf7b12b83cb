"""`cs-cluster call …`: lists and retries parked calls."""

from __future__ import annotations

from typing import Final

import click

from connserver.admin.calls import GroupCall, list_parked_calls, retry_call
from connserver.cli.find import admin
from connserver.cli.output import Column, console, echo, json_option, print_json, record_table
from connserver.cli.screen import as_typed
from connserver.protocol.ids import parse_oid

COLUMNS: Final[list[Column[GroupCall]]] = [
    ("call", lambda call: call.call),
    ("then", lambda call: call.then),
    ("object", lambda call: call.object),
    ("user", lambda call: call.user),
    ("incident", lambda call: call.incident),
]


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
    console().print(record_table(COLUMNS, parked.calls))
    if parked.calls:
        hint = (
            "`cs-cluster logs --incident N` shows the error; `cs-cluster call retry CALL` runs a call again"
        )
        echo(as_typed(hint))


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
        parse_oid(call)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="CALL") from None
    with admin(context) as cluster:
        retried = retry_call(cluster, call)
    if as_json:
        print_json(retried)
    else:
        echo(f"{retried.call}: done")
