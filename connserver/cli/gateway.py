"""`cs-cluster gateway`: adds gateways to a running cluster, and removes them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from connserver.admin.client import listens
from connserver.admin.polling import until
from connserver.cli.find import admin, load
from connserver.cli.output import console, echo, json_option, print_json, table
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.cluster.messages import Configuration
    from connserver.config import ClusterConfig, Endpoint, SecretFiles
    from connserver.supervisor.added_gateways import AddedGateway

GOSSIP_PORT: Final = 9_400
"""The default of `gossip_port`."""
START_S: Final = 30.0
STOP_S: Final = 45.0
"""A gateway that stops gives its clients `drain_ms`, and the supervisor kills it after some more time."""


class Address(click.ParamType):  # type: ignore[type-arg] # older versions of click have none
    """A TCP address; without a port it gets `port`, if that is given."""

    name = "address"

    def __init__(self, port: int | None = None) -> None:
        self._port = port

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Endpoint:
        """Parse the text of the command line."""
        from connserver.config import Endpoint

        if not isinstance(value, str):
            assert isinstance(value, Endpoint)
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
    from connserver.config import find_secret_file, host_secrets

    file = Path(context.find_root().obj["cluster"])
    secret_file = Path(secret).absolute() if secret else find_secret_file(file)
    return run_joined(join, listen, replace(host_secrets(file), cluster_secret_file=secret_file))


def run_joined(nodes: tuple[Endpoint, ...], listen: Endpoint, secrets: SecretFiles) -> int:
    """Run a gateway in this process, with the configuration of the first node that gives one."""
    import os
    import socket
    import sys

    from connserver.runtime import hangup, joining
    from connserver.runtime.process import RESTART_STATUS, run
    from gateway.server import main

    hangup.hold()
    configuration = _configuration(nodes, secrets)
    name = f"gw-{socket.gethostname()[:200]}-{listen.port}"
    with joining.options(configuration, secrets, listen, name) as options:
        echo(f"{name} joins {options.config.cluster.name} and listens on {listen}", err=True)
        status = run(options, main)
    if status == RESTART_STATUS:  # the cluster has another configuration now
        os.execv(sys.executable, [sys.executable, "-P", "-m", "connserver.cli", *sys.argv[1:]])
    return status


def _configuration(nodes: tuple[Endpoint, ...], secrets: SecretFiles) -> Configuration:
    """The configuration from the first node that answers. Waits for the cluster, and shows why it does."""
    from connserver.runtime import hangup, joining

    shown, ends_with_terminal = "", hangup.ends_with_terminal()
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
        if ends_with_terminal and not hangup.has_terminal():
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
    from connserver.config import Locations
    from connserver.supervisor.added_gateways import AddedGateway, read_added, write_added

    config = load(context)
    locations = Locations(config)
    folder = locations.cluster_dir
    with admin(context) as cluster:  # first, so that nothing is written if the cluster does not run
        added = read_added(folder)
        names = [each.name for each in config.host_nodes if listens(locations.gossip_endpoint(each.name))]
        if node is not None and node not in names:
            raise ClusterError(f"this host has no node {node}; it has {', '.join(names)}")
        count = {name: sum(each.node == name for each in added) for name in names}
        chosen = AddedGateway(node or min(names, key=lambda name: count[name]), str(listen))
        _refuse_wrong(config, [*added, chosen])
        write_added(folder, [*added, chosen])

        def state() -> str:
            row = _process(cluster.ask("status", verbose=True), chosen)
            return row["reason"] or row["state"] if row and row["state"] != "starting" else ""

        state_now = until(state, START_S) or "starting"
    if state_now != "ready":
        write_added(folder, [each for each in read_added(folder) if each != chosen])
        raise ClusterError(
            f"{chosen.name} did not start and was not added: {state_now}. See `cs-cluster logs --process "
            f"{chosen.name}`"
        )
    _show({"name": chosen.name, "node": chosen.node, "endpoint": chosen.listen}, "listens on", as_json)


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
    from connserver.config import Locations
    from connserver.supervisor.added_gateways import read_added, write_added

    config = load(context)
    folder = Locations(config).cluster_dir
    with admin(context) as cluster:
        added = read_added(folder)
        chosen = next((each for each in added if gateway in (each.name, each.listen)), None)
        if chosen is None:
            known = ", ".join(f"{each.name} ({each.listen})" for each in added) or "none"
            raise ClusterError(
                f"no gateway {gateway} was added to this host; there are: {known}. Those of cluster.toml are "
                "removed there, and one that has joined from another machine by stopping it"
            )
        write_added(folder, [each for each in added if each != chosen])
        if not until(lambda: not _process(cluster.ask("status", verbose=True), chosen), STOP_S):
            raise ClusterError(f"{chosen.name} still runs; see `cs-cluster status`")
    _show({"name": chosen.name, "node": chosen.node, "endpoint": chosen.listen}, "was removed from", as_json)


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
        rows = cluster.ask("status", verbose=True)["gateways"]
    if as_json:
        print_json({"gateways": rows})
        return
    columns = ("name", "endpoint", "node", "clients")
    console().print(table(columns, [[row[column] for column in columns] for row in rows]))


def _process(status: Mapping[str, Any], gateway: AddedGateway) -> dict[str, Any] | None:
    rows: list[dict[str, Any]] = status["processes"]
    return next((row for row in rows if (row["node"], row["name"]) == (gateway.node, gateway.name)), None)


def _show(row: dict[str, str], what: str, as_json: bool) -> None:
    if as_json:
        print_json(row)
    else:
        echo(f"{row['name']} {what} {row['endpoint']}")


def _refuse_wrong(config: ClusterConfig, added: list[AddedGateway]) -> None:
    """ClusterError if cluster.toml could not have these gateways."""
    from connserver.config import Endpoint
    from connserver.config.checks import check_all

    listening = {node.name: node.gateways for node in config.nodes}
    for gateway in added:
        listening[gateway.node] += (Endpoint.parse(gateway.listen),)
    nodes = tuple(replace(node, gateways=listening[node.name]) for node in config.nodes)
    problems = [problem.message for problem in check_all(replace(config, nodes=nodes), frozenset())]
    if problems:
        raise ClusterError("; ".join(problems))
    names = [gateway.name for gateway in added]
    if len(set(names)) < len(names):
        raise ClusterError(f"{names[-1]} exists already: choose another port")
