"""`cs-cluster gateway`: adds gateways to a running cluster, and removes them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from connserver import system
from connserver.admin.nodes.gateways import add_gateway, remove_gateway
from connserver.cli.find import admin
from connserver.cli.output import Column, console, echo, json_option, print_json, record_table
from connserver.cluster.admin_api.status import GatewayStatus, GetStatus
from connserver.cluster.messages import Configuration
from connserver.config import Endpoint, SecretFiles, find_secret_file, host_secrets
from connserver.errors import ClusterError

GOSSIP_PORT: Final = 9_400
"""The default of `gossip_port`."""


class Address(click.ParamType):  # type: ignore[type-arg] # older versions of click have none
    """A TCP address. Its port is optional if there is a default `port`."""

    name = "address"

    def __init__(self, port: int | None = None) -> None:
        self._port = port

    def convert(
        self, value: str | Endpoint, param: click.Parameter | None, ctx: click.Context | None
    ) -> Endpoint:
        """Parse a command-line argument."""
        if isinstance(value, Endpoint):
            return value
        try:
            if self._port is not None and not value.rpartition("]")[2].count(":"):
                value = f"{value}:{self._port}"
            return Endpoint.parse(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


@click.group("gateway", invoke_without_command=True)
@click.option(
    "--join",
    type=Address(GOSSIP_PORT),
    multiple=True,
    metavar="HOST[:PORT]",
    help=f"A node to join through; PORT is its gossip_port (default {GOSSIP_PORT}). Repeatable.",
)
@click.option("--listen", type=Address(), metavar="HOST:PORT", help="Address on which to accept clients.")
@click.option(
    "--secret", type=click.Path(dir_okay=False), metavar="FILE", help="File containing the cluster secret."
)
@click.pass_context
def gateway_command(
    context: click.Context, join: tuple[Endpoint, ...], listen: Endpoint | None, secret: str | None
) -> int | None:
    """Add, remove and list the gateways of a running cluster.

    With --join, run a gateway in the foreground until Ctrl-C or SIGTERM; this machine needs only
    cluster.secret. On a host that belongs to the cluster, use the subcommands instead. When a gateway stops,
    its clients resume their sessions on another one.

    \b
    Examples:
      cs-cluster gateway --join 10.0.0.1 --listen 0.0.0.0:9000
      cs-cluster gateway add --listen 0.0.0.0:9001
      cs-cluster gateway remove 0.0.0.0:9001
      cs-cluster gateway list
    """
    if context.invoked_subcommand is not None:
        if join or listen or secret:
            raise click.UsageError(f"write the options after `{context.invoked_subcommand}`")
        return None
    if not join or listen is None:
        raise click.UsageError("--join and --listen are needed, or one of the commands add, remove and list")
    file = Path(context.find_root().obj["cluster"])
    secret_file = Path(secret).absolute() if secret else find_secret_file(file)
    return run_joined(join, listen, replace(host_secrets(file), cluster_secret_file=secret_file))


def run_joined(nodes: tuple[Endpoint, ...], listen: Endpoint, secrets: SecretFiles) -> int:
    """Run a gateway in this process, with the configuration of the first node that answers."""
    import socket
    import sys

    from connserver.runtime import joining
    from connserver.runtime.process import RESTART_STATUS, run
    from gateway.interface import load_main

    main = load_main()
    system.hold_hangup()
    configuration = _configuration(nodes, secrets)
    name = f"gw-{socket.gethostname()[:200]}-{listen.port}"
    with joining.options(configuration, secrets, listen, name) as options:
        echo(f"{name} joins {options.config.cluster.name} and listens on {listen}", err=True)
        status = run(options, main)
    if status == RESTART_STATUS:  # the configuration has changed
        system.continue_as([sys.executable, "-P", "-m", "connserver.cli", *sys.argv[1:]])
    return status


def _configuration(nodes: tuple[Endpoint, ...], secrets: SecretFiles) -> Configuration:
    """Request the configuration until one of the nodes answers, and print why they do not."""
    from connserver.runtime import hangup, joining

    shown = ""
    ends_with_terminal = hangup.ends_with_terminal()
    while True:
        failures = []
        for node in nodes:
            try:
                return joining.request_configuration(node, secrets)
            except joining.NoAnswer as error:
                failures.append(str(error))
        text = "\n".join(failures)
        if text != shown:
            echo(f"{text}; trying again", err=True)
            shown = text
        if ends_with_terminal and not system.has_terminal():
            raise ClusterError("the terminal was closed")


# --- gateways of this host ------------------------------------------------------------------------------


@gateway_command.command("add")
@click.option(
    "--listen", type=Address(), required=True, metavar="HOST:PORT", help="Address on which to accept clients."
)
@click.option("--node", metavar="NAME", help="The node on this host that the gateway belongs to.")
@json_option
@click.pass_context
def add_command(context: click.Context, listen: Endpoint, node: str | None, as_json: bool) -> None:
    """Add a gateway to this host.

    The gateway starts immediately, and again whenever the cluster starts.

    \b
    Example:
      cs-cluster gateway add --listen 0.0.0.0:9001
    """
    with admin(context) as cluster:
        added = add_gateway(cluster, listen, node)
    if as_json:
        print_json(added)
    else:
        echo(f"{added.name} listens on {added.endpoint}")


@gateway_command.command("remove")
@click.argument("gateway")
@json_option
@click.pass_context
def remove_command(context: click.Context, gateway: str, as_json: bool) -> None:
    """Remove a gateway that was added to this host.

    GATEWAY is its name or address. Its clients resume their sessions on the other gateways.

    \b
    Example:
      cs-cluster gateway remove 0.0.0.0:9001
    """
    with admin(context) as cluster:
        removed = remove_gateway(cluster, gateway)
    if as_json:
        print_json(removed)
    else:
        echo(f"{removed.name} was removed from {removed.endpoint}")


@gateway_command.command("list")
@json_option
@click.pass_context
def list_command(context: click.Context, as_json: bool) -> None:
    """List all gateways in the cluster.

    \b
    Example:
      cs-cluster gateway list
    """
    with admin(context) as cluster:
        gateways = cluster.call(GetStatus()).gateways
    if as_json:
        print_json({"gateways": gateways})
        return
    columns: list[Column[GatewayStatus]] = [
        ("name", lambda gateway: gateway.name),
        ("endpoint", lambda gateway: gateway.endpoint),
        ("node", lambda gateway: gateway.node),
        ("clients", lambda gateway: gateway.clients),
    ]
    console().print(record_table(columns, gateways))
