"""`cs-cluster config`: shows and edits the cluster's active settings from any machine."""

from __future__ import annotations

import tempfile

import click

from connserver.admin.client import Admin
from connserver.admin.host.apply import ApplyPlan
from connserver.admin.host.settings_edit import Draft, edit_settings, open_draft, plan_edit, pull_settings
from connserver.admin.host.settings_file import show_settings
from connserver.cli.confirmation import at_terminal
from connserver.cli.find import load
from connserver.cli.host.apply import UNCHANGED, describe_differences, describe_plan, plan_approver
from connserver.cli.output import TerminalProgress, echo, json_option, print_json
from connserver.cli.vocabulary import yes_option
from connserver.config import Locations
from connserver.errors import ConnServerError


@click.group("config")
def config_command() -> None:
    """Show and edit the cluster's settings, from any of its machines.

    The running cluster is the source of truth. A cluster.toml that lacks newer settings is stale, and never
    reverts them.

    \b
    Examples:
      cs-cluster config show
      cs-cluster config edit
    """


@config_command.command("show")
@json_option
@click.pass_context
def show(context: click.Context, as_json: bool) -> None:
    """Print the active settings as a cluster.toml.

    How this machine's file differs from them is printed to standard error.

    \b
    Example:
      cs-cluster config show
    """
    with _admin_of_file(context) as cluster:
        document = show_settings(cluster)
        name = cluster.config.file.name
    if as_json:
        print_json(document)
        return
    echo(document.toml.replace("\r\n", "\n").rstrip("\n"))
    for heading, lines in (
        (f"{name} is stale; `cs-cluster config pull` adds what it lacks:", document.missing),
        (f"{name} has edits that `cs-cluster apply` would apply:", document.edits),
    ):
        if lines:
            echo("\n  ".join([heading, *lines]), err=True)


@config_command.command("edit")
@yes_option
@click.pass_context
def edit(context: click.Context, yes: bool) -> None:
    """Open the active settings in $VISUAL or $EDITOR, and apply the result like `apply`.

    This machine's cluster.toml is updated too, unless it has edits of its own.

    \b
    Example:
      cs-cluster config edit
    """
    approve = plan_approver(yes=yes)
    text = ""

    def plan_and_apply() -> None:
        nonlocal text
        text, plan = _edit_until_valid(context, cluster, draft, text)
        if plan is None:
            echo(UNCHANGED)
            return
        describe_plan(plan, progress.say)
        approve(plan)
        edit_settings(cluster, draft=draft, text=text, plan=plan, say=progress.say)

    with _admin_of_file(context) as cluster, TerminalProgress() as progress:
        draft = open_draft(cluster)
        cluster.with_stamp(plan_and_apply)


@config_command.command("pull")
@click.pass_context
def pull(context: click.Context) -> None:
    """Update this machine's cluster.toml with the newer settings that it lacks.

    Its comments, and edits that have not been applied, are kept.

    \b
    Example:
      cs-cluster config pull
    """
    with _admin_of_file(context) as cluster:
        added = pull_settings(cluster, load_config=lambda text: load(context, text=text))
        echo("\n".join([*map(str, added), f"{cluster.config.file.name} is up to date."]))


def _admin_of_file(context: click.Context) -> Admin:
    """These commands compare or rewrite cluster.toml, so it must be valid."""
    config = load(context)
    return Admin(config, Locations(config), on_wait=lambda line: echo(line, err=True))


def _open_editor(text: str) -> str:
    return click.edit(text, extension=".toml", require_save=False) or ""


def _edit_until_valid(
    context: click.Context, cluster: Admin, draft: Draft, edited: str
) -> tuple[str, ApplyPlan | None]:
    """Return the edited text and its plan, or no plan if nothing was edited. A rejected edit is not lost.

    `edited` is the text of a stale plan, which needs no editor unless it is rejected now.
    """
    text = edited or _open_editor(draft.text)
    while True:
        if text.splitlines() == draft.text.splitlines() or not text.strip():
            return text, None
        try:
            return text, plan_edit(
                cluster,
                draft,
                text,
                lambda text: load(context, text=text),
                lambda differences: echo(describe_differences(differences)),
            )
        except ConnServerError as error:
            if at_terminal() and click.confirm(f"{error}\nEdit again?", default=True, err=True):
                text = _open_editor(text)
                continue
            with tempfile.NamedTemporaryFile(
                "w", encoding="utf-8", prefix="cluster-", suffix=".toml", delete=False
            ) as file:
                file.write(text)
            echo(f"Nothing was changed. Your edit is saved in {file.name}.", err=True)
            raise
