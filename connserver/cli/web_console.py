"""`cs-cluster console`: starts this host's web console, and prints a login URL."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from connserver import system
from connserver.admin.polling import until
from connserver.admin.roles import login_name
from connserver.cli.find import load_started
from connserver.cli.output import echo, json_option, open_page, print_json
from connserver.errors import ClusterError
from connserver.limits import PROCESS_START_S
from connserver.protocol.names import user_name_problem

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import Endpoint

START_TIMEOUT_S: Final = PROCESS_START_S * system.IMPORT_TIME_FACTOR
ROLES: Final = ("viewer", "moderator", "operator")
LOOPBACK: Final = "127.0.0.1"


@click.command("console")
@click.option(
    "--as", "name", metavar="NAME", help="Operator name to record in the history. Default: your login name."
)
@click.option(
    "--role",
    type=click.Choice(ROLES),
    default="operator",
    show_default=True,
    help="Access level: viewer is read-only, moderator can also act on players, operator can do everything.",
)
@click.option("--stop", is_flag=True, help="Stop the console and log everyone out.")
@json_option
@click.pass_context
def console_command(context: click.Context, name: str | None, role: str, stop: bool, as_json: bool) -> None:
    """Open the web console, which shows nodes, players, objects, plugins and failures.

    Prints a single-use login URL that is valid for ten minutes, and opens it in a browser if there is a
    desktop. The console exits after an hour of inactivity.

    By default it accepts connections only from this machine. For remote access, forward the URL's port with
    `ssh -L PORT:127.0.0.1:PORT` and open the URL on your own machine. To listen on a fixed or public address,
    configure [console] in cluster.toml.

    \b
    Examples:
      cs-cluster console
      cs-cluster console --as ben --role moderator
    """
    from connserver.admin.client import Admin
    from connserver.admin.host.checks.ports import why_taken
    from connserver.admin.roles import Operator
    from connserver.config import Endpoint, Locations
    from connserver.console.access import TOKEN_LIFETIME_S, Access
    from connserver.supervisor.interface.console_request import end, read_console_request, want

    config = load_started(context)
    folder = Locations(config).cluster_dir
    if stop:
        if not end(folder):
            raise ClusterError("no console is running on this host")
        return
    name = name or login_name() or "operator"
    if problem := user_name_problem(name):
        raise click.BadParameter(problem, param_hint="--as")
    # Connect first, so that nothing is written if the cluster is down.
    with Admin(config, Locations(config)) as cluster:
        previous = read_console_request(folder)
        listen = config.console.listen or _address_from_dev(folder)
        if not listen:
            listen = previous.listen if previous else free_address()
        wanted = want(folder, listen)
        state = until(cluster.clock, lambda: _settled_state(cluster, listen), START_TIMEOUT_S)
        has_failed = state is not None and state != "ready"
        if has_failed and not config.console.listen and why_taken(Endpoint.parse(listen)):
            # Another program took the port before the console's first start, or while it was down.
            listen = free_address()
            wanted = want(folder, listen)
            # The supervisor reports the earlier failure until it has restarted the console.
            until(cluster.clock, lambda: _settled_state(cluster, listen) == "ready" or None, START_TIMEOUT_S)
            state = _settled_state(cluster, listen)
    if state != "ready":
        raise ClusterError(
            f"the console is not ready: {state or 'starting'}. `cs-cluster logs --process console` shows more"
        )
    token = Access(wanted.key).token(Operator(name, role))
    address = f"{_origin(Endpoint.parse(listen))}/#token={token}"
    if as_json:
        print_json({"address": address, "operator": name, "role": role, "valid_s": TOKEN_LIFETIME_S})
    else:
        echo(f"{name} can log in as {role} with this address, once, within ten minutes:", err=True)
        open_page(address)


def _address_from_dev(folder: Path) -> str:
    """Return the address that `dev` has added to `allowed_origins` for the playground, or ""."""
    from connserver.supervisor.interface.settings import read_settings

    with suppress(ClusterError):
        for running in read_settings(folder).values():
            if running.local.open_login:
                return running.console.listen
    return ""


def _settled_state(cluster: Admin, listen: str) -> str | None:
    """Return the state or failure reason of this host's console on `listen`, or None while it is starting."""
    from connserver.cluster.admin_api.status import GetStatus

    nodes = {node.name for node in cluster.config.host_nodes}
    for process in cluster.call(GetStatus()).processes:
        if process.role == "console" and process.node in nodes and process.endpoint == listen:
            return None if process.state == "starting" else process.reason or process.state
    return None


def _origin(listen: Endpoint) -> str:
    """Return the console's URL without a path."""
    from dataclasses import replace

    from connserver.util.addresses import is_wildcard

    if listen.loopback:
        return f"http://{listen}"
    return f"https://{replace(listen, host=socket.getfqdn()) if is_wildcard(listen.host) else listen}"


def free_address() -> str:
    """Return a loopback address with an unused port."""
    with socket.socket() as probe:
        probe.bind((LOOPBACK, 0))
        return f"{LOOPBACK}:{probe.getsockname()[1]}"
