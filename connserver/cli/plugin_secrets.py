"""`cs-cluster secret`: sets, lists and removes the secrets that plugins read with `connserver.secret`.

A value is encrypted here, so that no other process handles it in clear before a plugin asks for it. Each
partition group stores a copy. All requests are idempotent, so an interrupted command is simply repeated.
"""

from __future__ import annotations

import os
import secrets
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from connserver.admin.client import FAILOVER_TIMEOUT_S, Admin
from connserver.admin.polling import until
from connserver.cli.find import load
from connserver.cli.output import ChangingText, console, echo, json_option, print_json, table
from connserver.cli.waiting import at_terminal
from connserver.errors import OUTCOME_UNKNOWN, TRY_AGAIN, ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig


@click.group("secret")
def secret_command() -> None:
    """Store API keys and other secrets for plugins.

    Plugins read them with `connserver.secret("NAME")`. The cluster stores them encrypted with a key from
    cluster.secret, which is not part of a backup; keep a copy of that file.

    \b
    Examples:
      cs-cluster secret set PAY_SECRET
      cs-cluster secret list
    """


def _checked_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    from connserver.plugin.secrets import NAME_RULE, is_secret_name

    if not is_secret_name(name):  # not repeated in the message, because it may be NAME=value
        raise click.BadParameter(f"{NAME_RULE}. The value is read from a prompt, standard input or --file")
    return name


@secret_command.command("set")
@click.argument("name", callback=_checked_name)
@click.option(
    "--file", type=click.Path(dir_okay=False, exists=True, path_type=Path), help="Read the value from a file."
)
@json_option
@click.pass_context
def set_command(context: click.Context, name: str, file: Path | None, as_json: bool) -> None:
    """Set or replace the secret NAME. It takes effect at once, without a restart.

    The value is read from a prompt, from standard input or from a file, and never from the command line,
    where other users and the shell's history could see it. One trailing line break is removed.

    \b
    Examples:
      cs-cluster secret set PAY_SECRET
      cs-cluster secret set APP_STORE_KEY --file AuthKey.p8
    """
    from connserver.cluster.feature_levels import Level
    from connserver.config import Locations
    from connserver.plugin.secret_cipher import encrypt

    config = load(context)
    with Admin(config, Locations(config)) as cluster:
        if cluster.ask("status", verbose=True)["level"] < Level.PRIVACY:
            raise ClusterError(
                "secrets can be set when the upgrade is finished: run `cs-cluster upgrade --finish`. Until "
                f"then, plugins get the environment variable {name} of `cs-cluster up`"
            )
        value = _read_value(name, file)
        ciphertext = encrypt(_prepare_key_file(config), name, value)
        answers = ask_all_groups(cluster, "set", name=name, ciphertext=ciphertext, updated=time.time())
    if as_json:
        print_json({"name": name, "groups": len(answers)})
    else:
        echo(f"{name} is set.")


@secret_command.command("list")
@json_option
@click.pass_context
def list_command(context: click.Context, as_json: bool) -> None:
    """List the names of the secrets. Values are never shown.

    \b
    Example:
      cs-cluster secret list
    """
    from connserver.config import Locations

    config = load(context)
    with Admin(config, Locations(config)) as cluster:
        rows = merged([answer["secrets"] for answer in ask_all_groups(cluster, "list")])
    if as_json:
        print_json({"secrets": rows})
    elif not rows:
        echo("No secrets are set.")
    else:
        shown = [
            (row["name"], f"{datetime.fromtimestamp(row['updated'], UTC):%Y-%m-%d %H:%M:%S}") for row in rows
        ]
        console().print(table(("name", "updated (UTC)"), shown))
        for row in rows:
            if row["problem"]:
                echo(f"Warning: {row['problem']}.")


@secret_command.command("remove")
@click.argument("name", callback=_checked_name)
@json_option
@click.pass_context
def remove_command(context: click.Context, name: str, as_json: bool) -> None:
    """Remove the secret NAME. Plugins then get the environment variable of that name, if there is one.

    \b
    Example:
      cs-cluster secret remove PAY_SECRET
    """
    from connserver.config import Locations

    config = load(context)
    with Admin(config, Locations(config)) as cluster:
        answers = ask_all_groups(cluster, "remove", name=name)
    if not any(answer["removed"] for answer in answers):
        raise ClusterError(f"there is no secret {name}; see `cs-cluster secret list`")
    if as_json:
        print_json({"name": name, "groups": len(answers)})
    else:
        echo(f"{name} is removed.")


def _read_value(name: str, file: Path | None) -> str:
    from connserver.plugin.secrets import MAX_SECRET_BYTES

    if file is not None:
        with file.open("rb") as stream:
            data = stream.read(MAX_SECRET_BYTES + 1)
    elif at_terminal():
        data = os.fsencode(click.prompt(f"Value of {name}", hide_input=True, err=True))
    else:
        data = sys.stdin.buffer.read(MAX_SECRET_BYTES + 1)
    if len(data) > MAX_SECRET_BYTES:
        raise ClusterError(f"the value of {name} is too long: at most {MAX_SECRET_BYTES} bytes are allowed")
    try:
        value = data.decode("utf-8-sig").removesuffix("\n").removesuffix("\r")
    except UnicodeDecodeError:
        raise ClusterError(f"the value of {name} is not UTF-8 text; encode binary keys with Base64") from None
    if not value:
        raise ClusterError(f"the value of {name} is empty; pass it on standard input or with --file")
    return value


def _prepare_key_file(config: ClusterConfig) -> Path:
    """The file with the cluster secret, which is created if a single machine does not have it yet."""
    from connserver.cli import keygen
    from connserver.config import Locations, is_one_machine
    from connserver.plugin.secret_cipher import key_file

    file = key_file(config)
    if any(file.resolve().is_relative_to(plugin.path.resolve()) for plugin in config.plugins):
        raise ClusterError(
            f"{file} is inside a plugin's directory, which is stored in the database; give the plugin a "
            "directory of its own, or set `cluster_secret_file` under [secrets] in local.toml"
        )
    if file.exists():
        return file
    if not is_one_machine(config.nodes):
        raise ClusterError(
            "plugin secrets are encrypted with the cluster secret, and this cluster runs without one. Run "
            "`cs-cluster keygen`, stop all nodes, copy cluster.secret to every machine and start them again"
        )
    keygen.create(file, [secrets.token_urlsafe(32)])
    if os.geteuid() == 0:  # the account that runs the cluster must be able to read it
        owner = Locations(config).cluster_dir.stat()
        os.chown(file, owner.st_uid, owner.st_gid)
    echo(f"Created {file}, the key for secrets. Keep a copy: backups do not contain it.", err=True)
    return file


def ask_all_groups(cluster: Admin, action: str, **arguments: Any) -> list[Any]:
    """Send a request to every group, including those that a split adds meanwhile; returns their answers."""
    answers: list[Any] = []
    progress = ChangingText()
    try:
        while len(answers) < (count := len(cluster.groups)):
            progress.show(f"group {len(answers) + 1} of {count}")
            answers.append(_ask_patiently(cluster, f"worker.secret.{action}", len(answers), arguments))
    except ClusterError as error:
        if not answers or action == "list":
            raise
        done = f"Only {len(answers)} of the partition groups have the change, so repeat this command"
        raise ClusterError(f"{error}. {done}") from None
    finally:
        progress.clear()
    return answers


def _ask_patiently(cluster: Admin, command: str, group: int, arguments: dict[str, Any]) -> Any:
    """Ask one group, and repeat the request while that group fails over."""

    def ask() -> list[Any] | None:
        try:
            return [cluster.ask(command, group=group, **arguments)]
        except ClusterError as error:
            if TRY_AGAIN in str(error) or OUTCOME_UNKNOWN in str(error):  # admin replies have no codes
                return None
            raise

    (answer,) = until(ask, FAILOVER_TIMEOUT_S) or [cluster.ask(command, group=group, **arguments)]
    return answer


def merged(groups: list[list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """One row per secret from the rows of all groups, with a `problem` if the groups disagree."""
    by_name: dict[str, list[dict[str, Any]]] = {}
    for rows in groups:
        for row in rows:
            by_name.setdefault(row["name"], []).append(row)
    result = []
    for name, copies in sorted(by_name.items()):
        times = {copy["updated"] for copy in copies}
        problem = next((copy["problem"] for copy in copies if copy["problem"]), "")
        if len(copies) < len(groups) or len(times) > 1:
            problem = f"a change of {name} has not reached all partition groups. Set or remove it again"
        result.append({"name": name, "updated": max(times), "problem": problem})
    return result


def warn_if_unreadable(config: ClusterConfig, dsn: str) -> None:
    """Say what to do about the secrets of a restored world that this machine cannot decrypt."""
    from connserver.cli.host.loading import BOUNDS
    from connserver.plugin.secret_cipher import decrypt, key_file
    from connserver.plugin.secrets import SecretUnavailable
    from connserver.protocol.records import record_reader
    from connserver.storage.connection import connect, storage_errors
    from partition.group.administration.plugin_secrets import StoredSecrets

    with connect(dsn, "restore", BOUNDS) as connection, storage_errors(dsn):
        query = "SELECT data FROM objects WHERE kind = %s LIMIT 1"
        row = connection.execute(query, (StoredSecrets.KIND,)).fetchone()
    for name, secret in record_reader(StoredSecrets)(row[0]).secrets.items() if row else ():
        try:
            decrypt(key_file(config), name, secret.ciphertext)
        except SecretUnavailable as error:
            echo(f"Warning: {error}.", err=True)
