"""The command line `cs-cluster`.

Each group of commands is a module, imported when one of its commands is run; little else is imported here, so
that `--help` is fast. Every failure prints what happened and what to do on standard error, and exits with
status 1 (2 for an invalid command line).
"""

from __future__ import annotations

import atexit
import gc
import os
import sys
from importlib import import_module
from io import StringIO
from typing import Final, NoReturn

import click

import connserver
from connserver import system
from connserver.cli.output import echo, escaped

SECTIONS: Final = {
    "Develop": {
        "new": (
            "connserver.cli.development.new",
            "Create a game: plugin, test, cluster.toml and web client.",
        ),
        "dev": ("connserver.cli.development.dev", "Run the game in this directory, with hot reload."),
        "test": ("connserver.cli.development.game_tests", "Run the game's tests with pytest."),
        "types": (
            "connserver.cli.development.types",
            "Generate client types for TypeScript, Python, Godot and Unity.",
        ),
        "check": ("connserver.cli.check", "Validate a cluster.toml and report every error."),
        "docs": ("connserver.cli.development.manual", "Open the documentation in a browser (works offline)."),
    },
    "Run": {
        "up": ("connserver.cli.host.up", "Start and supervise this host's processes."),
        "down": ("connserver.cli.host.down", "Stop this host's processes."),
        "deploy": ("connserver.cli.deploy", "Deploy the game to a server, with HTTPS and backups."),
        "apply": ("connserver.cli.host.apply", "Apply a modified cluster.toml without downtime."),
        "config": ("connserver.cli.host.config", "Show and edit the cluster's settings from any machine."),
        "files": ("connserver.cli.web_files", "Publish the game's web files to all gateways."),
        "upgrade": ("connserver.cli.host.upgrade", "Perform a rolling upgrade to the installed version."),
        "plugin": ("connserver.cli.plugins", "Attach, detach, reload, roll back and list plugins."),
        "install": ("connserver.cli.libraries", "Install the game's Python libraries."),
        "secret": ("connserver.cli.plugin_secrets", "Store API keys and other secrets for plugins."),
        "service": ("connserver.cli.host.service", "Run the cluster as a systemd service."),
        "keygen": ("connserver.cli.keygen", "Create or rotate the cluster secret."),
    },
    "Inspect": {
        "status": ("connserver.cli.status", "Show nodes, processes, gateways, groups, storage and alerts."),
        "console": (
            "connserver.cli.web_console",
            "Open the web console to monitor and manage the cluster.",
        ),
        "alert": ("connserver.cli.alerts", "Send a test to the webhook and the heartbeat URL."),
        "logs": ("connserver.cli.logs", "Show process logs, or the traceback of an incident."),
        "route": ("connserver.cli.status", "Show which node serves an object, partition, room or user."),
        "zones": ("connserver.cli.game_data.zones", "Show the zones of worlds, with their groups and load."),
        "send": ("connserver.cli.development.talk", "Send one message to a gateway and print the reply."),
        "client": ("connserver.cli.development.talk", "Run an interactive client in the terminal."),
    },
    "Manage players and data": {
        "object": ("connserver.cli.game_data.objects", "Inspect and modify objects."),
        "sql": ("connserver.cli.game_data.sql", "Query all objects with SQL, or export them as CSV."),
        "room": ("connserver.cli.game_data.rooms", "List, inspect and close rooms."),
        "session": ("connserver.cli.game_data.sessions", "List sessions, or disconnect a user."),
        "user": (
            "connserver.cli.game_data.users",
            "Manage roles, tokens and bans; show, export or delete a user's data.",
        ),
        "ledger": (
            "connserver.cli.game_data.ledger",
            "Find payments, bans and erasures, which outlast a restore.",
        ),
        "purchase": (
            "connserver.cli.game_data.purchases",
            "List and recover paid purchases that no player has received.",
        ),
        "board": ("connserver.cli.game_data.boards", "Show leaderboards, and remove cheaters from them."),
        "undo": ("connserver.cli.game_data.undo", "Revert a user's actions, or an area of a world."),
        "parked": ("connserver.cli.game_data.calls", "List, retry and remove failed calls, timers and jobs."),
    },
    "Scale": {
        "node": ("connserver.cli.nodes", "Invite machines, join a cluster, and remove or replace nodes."),
        "storage": ("connserver.cli.host.storage", "Move the archive, or free a full disk."),
        "gateway": ("connserver.cli.gateway", "Add and remove gateways, on this machine or others."),
        "group": ("connserver.cli.groups", "Show the routing of partition groups, or split one."),
        "balance": ("connserver.cli.failover", "Spread groups and primaries evenly across the nodes."),
        "failover": (
            "connserver.cli.failover",
            "Move a group's primary to another node without data loss.",
        ),
    },
    "Back up and recover": {
        "backup": (
            "connserver.cli.host.backup",
            "Write, list or verify backups.",
        ),
        "restore": ("connserver.cli.host.restore", "Return the game to an earlier moment, or undo that."),
        "recover": (
            "connserver.cli.recover",
            "Recover groups whose logs were lost on a majority of replicas.",
        ),
        "reset": (
            "connserver.cli.host.reset",
            "Delete the game data, so that the cluster starts empty.",
        ),
    },
    "Test under load": {
        "bench": ("connserver.cli.development.benchmark", "Benchmark the cluster's throughput and latency."),
        "profile": ("connserver.cli.development.profile", "Find the game's costliest handlers and lines."),
        "drill": ("connserver.cli.development.drill", "Kill a process under load and count lost operations."),
    },
}
"""Heading in `--help` → the commands listed under it, each with its module and one-line summary."""

COMMANDS: Final = {name: module for section in SECTIONS.values() for name, (module, _) in section.items()}
"""Command → its module."""

HIDDEN_COMMANDS: Final = {
    "call": "connserver.cli.game_data.calls",
    "dump": "connserver.cli.host.backup",
    "routes": "connserver.cli.status",
}
"""Former command → its module; see `connserver.cli.vocabulary`."""

FAILED: Final = 1
INTERRUPTED: Final = 130


class LazyGroup(click.Group):
    """A command group that imports only the command being run."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """All commands, in the order in which a new user needs them."""
        return [*COMMANDS, *HIDDEN_COMMANDS]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import a command. Return None if the name is unknown."""
        if (module := (COMMANDS | HIDDEN_COMMANDS).get(cmd_name)) is None:
            return None
        command = getattr(import_module(module), f"{cmd_name}_command")
        assert isinstance(command, click.Command)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands by section, aligned across sections, without importing them."""
        width = max(map(len, COMMANDS))
        for heading, commands in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in commands.items()])


@click.group(
    cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100}
)
# Uninstalling connserver-client deletes the version with connserver/__init__.py; `main` explains that.
@click.version_option(getattr(connserver, "__version__", "unknown"), prog_name="cs-cluster")
@click.option(
    "--cluster",
    type=click.Path(dir_okay=False),
    envvar="CS_CLUSTER",
    default="cluster.toml",
    metavar="FILE",
    help="The cluster's configuration file. Default: $CS_CLUSTER, or the nearest cluster.toml.",
)
@click.option(
    "--state-dir",
    type=click.Path(file_okay=False, readable=False),
    metavar="FOLDER",
    help="The state directory. Overrides the configured one.",
)
@click.option("--node", metavar="NAME", help="The node that this host runs.")
@click.pass_context
def group(ctx: click.Context, cluster: str, state_dir: str | None, node: str | None) -> None:
    """Develop, run and manage games on ConnServer, an authoritative multiplayer game server.

    Run `cs-cluster COMMAND --help` for the options of a command.

    \b
    Examples:
      cs-cluster new mygame
      cd mygame
      cs-cluster dev
      cs-cluster up cluster.toml
      cs-cluster status
      cs-cluster send '{"msg":"ping"}'
    """
    ctx.ensure_object(dict).update(cluster=cluster, state_dir=state_dir, node=node)


def main(arguments: list[str] | None = None) -> NoReturn:
    """The entry point of `cs-cluster`."""
    atexit.register(gc.freeze)  # skips the final garbage collection, which takes 40 ms
    system.configure_output()
    if reason := system.why_unsupported("python"):
        sys.exit(f"cs-cluster: {reason}")
    if arguments is None:
        arguments = sys.argv[1:]
        if system.LACKS_UTF8_MODE and "types" in arguments:  # other commands import plugins in a child
            system.continue_as([sys.executable, "-X", "utf8", "-P", "-m", "connserver.cli", *arguments])
    if advice := system.quoting_advice(arguments):
        echo(f"cs-cluster: {advice}", err=True)
    options: dict[str, str | None] = {}
    try:
        for argument in arguments:
            require_utf8(argument)
        status = group.main(arguments, prog_name="cs-cluster", standalone_mode=False, obj=options)
    except click.exceptions.Abort:
        sys.exit(INTERRUPTED)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except click.ClickException as error:
        from connserver.cli.vocabulary import drop_hidden_suggestions

        drop_hidden_suggestions(error)
        error.show(file := StringIO())
        echo(file.getvalue(), nl=False, err=True)
        sys.exit(error.exit_code)
    except BrokenPipeError:
        # The reader of our output, such as `head`, has exited. Closing stdout at exit would fail again.
        sys.stdout = None
        sys.exit(FAILED)
    except ImportError as error:
        # For example after uninstalling connserver-client, which deletes files that the server also uses.
        sys.exit(
            f"cs-cluster: the installation in {sys.prefix} is incomplete: {error}; install connserver again "
            "with `pip install --force-reinstall`, or in a clone, delete .venv"
        )
    except Exception as error:
        from connserver.cli.screen import as_typed
        from connserver.errors import ConnServerError

        if not isinstance(error, ConnServerError):
            raise
        message = escaped(as_typed(str(error), options))
        click.echo(click.style("cs-cluster: ", fg="red", bold=True) + message, err=True)
        sys.exit(FAILED)
    sys.exit(status if isinstance(status, int) else 0)


def require_utf8(argument: str) -> None:
    """Raise UsageError if an argument is not UTF-8, unless it names a file."""
    try:
        argument.encode()
    except UnicodeEncodeError:
        if not os.path.exists(argument.partition("=")[2] or argument):  # noqa: PTH110 - False if too long
            raise click.UsageError(
                f"the argument {os.fsencode(argument)!r} is not UTF-8; convert the text or file that it "
                "comes from, for example with `iconv -f latin1 -t utf-8`"
            ) from None
