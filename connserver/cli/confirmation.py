"""Asks the operator for confirmation."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial

import click

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.operations import Declined, ask_once
from connserver.errors import ClusterError


class _Aborted(Declined, click.Abort):
    """Ends the command quietly, without an entry in the audit log."""


def at_terminal() -> bool:
    """Whether standard input is a terminal, so that the user can be asked."""
    return system.is_terminal(sys.stdin)


def confirm(question: str, *, yes: bool) -> None:
    """Ask the user to confirm, unless `yes`; abort the command if they do not."""
    if yes:
        return
    if not at_terminal():
        raise ClusterError(f"{question} Confirm with --yes")
    ask_or_abort(question)


def run_confirmed[ResultT](
    cluster: Admin, question: Callable[[], str], act: Callable[[], ResultT], *, yes: bool
) -> ResultT:
    """Ask and act inside `Admin.with_stamp`. Ask again if the question or the game data is another one."""

    def subject(text: str) -> object:
        assert cluster.stamp is not None
        return text, cluster.stamp.cluster_id, cluster.stamp.era

    approve = ask_once(partial(confirm, yes=yes), key=subject)

    def ask_and_act() -> ResultT:
        approve(question())
        return act()

    return cluster.with_stamp(ask_and_act)


def ask_or_abort(question: str) -> None:
    """Ask a yes-or-no question at the terminal, and abort the command unless the answer is yes."""
    try:
        click.confirm(question, abort=True, err=True)
    except click.Abort:
        raise _Aborted from None


def choose(question: str, candidates: Sequence[str]) -> int:
    """List the candidates by number at the terminal, and return the index of the one that the user picks."""
    for number, candidate in enumerate(candidates, 1):
        click.echo(f"  {number}. {candidate}", err=True)
    try:
        return int(click.prompt(question, type=click.IntRange(1, len(candidates)), err=True)) - 1
    except click.Abort:
        raise _Aborted from None
