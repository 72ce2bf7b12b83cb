"""`cs-cluster bench`: finds a cluster's gateways and login method, and runs the workloads in turn."""

from __future__ import annotations

import json
import secrets
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from connserver import system
from connserver.admin.client import Admin
from connserver.admin.output_files import refuse_foreign_file, save
from connserver.cli.find import load
from connserver.cli.output import console, json_option, print_json, table
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Endpoint
    from connserver.devtools.bench.cost import ServerProcesses
    from connserver.devtools.bench.job import Job
    from connserver.devtools.bench.result import Result

BUILT_IN: Final = ("echo", "rooms", "commits", "logins")
CHART_SUFFIXES: Final = (".svg", ".html")
WILDCARD_HOSTS: Final = ("0.0.0.0", "::")
INTERRUPTED: Final = 130
HELLO_TIMEOUT_S: Final = 5.0


def _parse_json_objects(context: click.Context, parameter: click.Parameter, value: Any) -> Any:
    """Parse the JSON object of an option, or each object of a repeatable option."""
    if value is None or isinstance(value, tuple):
        return value and tuple(_parse_json_objects(context, parameter, text) for text in value)
    try:
        document = json.loads(value)
    except ValueError as error:
        raise click.BadParameter(f"{value!r} is not JSON: {error}") from None
    if not isinstance(document, dict):
        raise click.BadParameter(f'{value!r} must be an object, such as {{"room":"lobby"}}')
    return document


@click.command("bench")
@click.option(
    "--load",
    "loads",
    type=click.Choice(BUILT_IN),
    multiple=True,
    help="Built-in workload to run: requests that change nothing (echo), messages to rooms, stored writes "
    "(commits), or logins. Repeatable. Default: all of them, or none with --method or --script.",
)
@click.option(
    "--script",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Run your game's bots: a Python file that defines `async def play(client, number)`.",
)
@click.option("--method", metavar="NAME", help="Benchmark this plugin method.")
@click.option(
    "--args",
    "arguments",
    metavar="JSON",
    default="{}",
    callback=_parse_json_objects,
    help="Arguments for --method.",
)
@click.option(
    "--before",
    metavar="JSON",
    multiple=True,
    callback=_parse_json_objects,
    help="A setup message, such as a join, that each client sends before calling --method. Repeatable.",
)
@click.option(
    "--clients",
    type=click.IntRange(1, 20_000),
    default=200,
    show_default=True,
    metavar="N",
    help="Number of simulated clients.",
)
@click.option(
    "--members",
    type=click.IntRange(1, 20_000),
    default=10,
    show_default=True,
    metavar="N",
    help="Clients per room.",
)
@click.option(
    "--rate",
    type=click.FloatRange(1, 1_000_000),
    metavar="N",
    help="Total requests per second across all clients. Default: each client sends its next request as soon "
    "as it gets a reply.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(1, 3_600),
    default=5.0,
    show_default=True,
    metavar="S",
    help="Measurement time per workload.",
)
@click.option(
    "--address",
    "addresses",
    metavar="HOST:PORT",
    multiple=True,
    help="Gateway to connect to. Repeatable. Default: all gateways of the running cluster.",
)
@click.option(
    "--login",
    metavar="JSON",
    callback=_parse_json_objects,
    help="Login fields, for clusters that authenticate with a plugin or third-party tokens.",
)
@click.option(
    "--processes",
    type=click.IntRange(1, 64),
    default=1,
    show_default=True,
    metavar="N",
    help="Number of load generator processes to spread the clients over.",
)
@click.option(
    "--chart",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write a latency and throughput chart: an .svg file, or an .html page that includes the table.",
)
@json_option
@click.pass_context
def bench_command(
    context: click.Context,
    loads: tuple[str, ...],
    script: Path | None,
    method: str | None,
    arguments: dict[str, Any],
    before: tuple[dict[str, Any], ...],
    clients: int,
    members: int,
    rate: float | None,
    seconds: float,
    addresses: tuple[str, ...],
    login: dict[str, Any] | None,
    processes: int,
    chart: Path | None,
    as_json: bool,
) -> int:
    """Benchmark the throughput and latency of the running cluster.

    The clients connect over WebSocket, log in as guests, and log out at the end. Ctrl-C ends the benchmark
    early. The rooms it creates are deleted once they have been empty for a while.

    In --args, --before and --login, %n is replaced by the client's number. CPU usage is that of the cluster's
    processes, and is reported only if they all run on this machine.

    With --script, measuring starts one second after the last login. A call's latency ends with its reply,
    and an input's with the state update that acknowledges it.

    To run it from another machine, raise the cluster's `logins_per_minute` and `new_users_per_hour`.

    \b
    Examples:
      cs-cluster bench
      cs-cluster bench --load rooms --clients 1000 --members 50 --rate 200
      cs-cluster bench --method chat.say --args '{"room":"lobby","text":"hi"}' --chart chat.html
      cs-cluster bench --script bots.py --clients 500 --seconds 30
    """
    if reason := system.why_unsupported("bench"):
        raise ClusterError(reason)
    from connserver.devtools.bench.chart import CHART_LABEL
    from connserver.devtools.bench.job import Job

    if chart is not None and chart.suffix not in CHART_SUFFIXES:
        raise click.BadParameter(f"{chart} must end with {' or '.join(CHART_SUFFIXES)}", param_hint="--chart")
    if chart is not None:
        refuse_foreign_file(chart, CHART_LABEL, "cs-cluster bench")
    if method is None and (arguments or before):
        raise click.BadParameter("needs --method NAME", param_hint="--args" if arguments else "--before")
    if script is not None and rate is not None:
        raise click.BadParameter("the bots of --script set their own pace; omit it", param_hint="--rate")
    if {"msg", "id"} & arguments.keys():
        raise click.BadParameter("`msg` and `id` are set by the bench", param_hint="--args")
    config = _load_config(context, required=not addresses)
    gateways, servers = _find_gateways(config, addresses)
    limits = _read_limits(gateways[0])
    run = secrets.token_hex(3)
    kinds = [*loads, *(["method"] if method else []), *(["script"] if script else [])] or BUILT_IN
    jobs = [
        Job(
            load=kind,
            run=run,
            addresses=gateways,
            clients=clients,
            members=min(members, clients),
            rate=rate or 0.0,
            logins=_login_fields(config, login, run, clients),
            before=before if kind == "method" else (),
            method=method or "",
            arguments=arguments,
            script=str(script) if kind == "script" else "",
        )
        for kind in kinds
    ]
    results, interrupted, failure = _run(jobs, seconds, servers, processes, limits)
    if as_json:
        print_json({"loads": [result.document() for result in results]})
    elif results:
        from connserver.devtools.bench.report import explanation, rows

        console().print(table(*rows(results)))
        click.echo("\n" + "\n".join(explanation(results)))
    elif interrupted:
        click.echo("nothing was measured yet", err=True)
    if chart is not None and results:
        from connserver.devtools.bench.chart import html, svg

        save(chart, (svg(results) if chart.suffix == ".svg" else html(results)).encode())
    if failure is not None:
        raise failure
    return INTERRUPTED if interrupted else 0


def _run(
    jobs: Sequence[Job],
    seconds: float,
    servers: ServerProcesses,
    processes: int,
    limits: Mapping[str, Any],
) -> tuple[list[Result], bool, ClusterError | None]:
    """Return the results, whether the user interrupted the benchmark, and the error that ended it, if any."""
    from connserver.devtools.bench.run import Interruption, reports, run

    results: list[Result] = []
    interruption = Interruption()
    with interruption.handled():
        for job in jobs:
            with click.progressbar(
                length=reports(seconds),
                label=f"{job.title}:",
                item_show_func=_progress_text,
                update_min_steps=0,
                file=sys.stderr,
            ) as bar:
                try:
                    result = run(
                        job, seconds, servers, interruption, bar.update, processes=processes, limits=limits
                    )
                except ClusterError as error:
                    return results, False, error
            if result.timeline:
                results.append(result)
            if interruption.happened:
                break
    return results, interruption.happened, None


# --- the cluster ----------------------------------------------------------------------------------------


def _load_config(context: click.Context, *, required: bool) -> ClusterConfig | None:
    """Load the configuration. It is optional when benchmarking a gateway that needs no token."""
    try:
        return load(context)
    except ClusterError:
        if required:
            raise
        return None


def _find_gateways(
    config: ClusterConfig | None, addresses: Sequence[str]
) -> tuple[list[tuple[str, int]], ServerProcesses]:
    """Return the gateways' addresses, and their cluster's processes if those are known."""
    from connserver.admin.status import status_with_gateways
    from connserver.config import Endpoint, Locations
    from connserver.devtools.bench.cost import ServerProcesses, of_cluster

    try:
        endpoints = [Endpoint.parse(text) for text in addresses]
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--address") from None
    reported = list[Endpoint]()
    processes = ServerProcesses({})
    try:
        if config is not None:
            with Admin(config, Locations(config)) as cluster:
                status = status_with_gateways(cluster)
            hosts = {node.name: node.host for node in config.nodes}
            reported = [
                _reachable(Endpoint.parse(row.endpoint), hosts.get(row.node)) for row in status.gateways
            ]
            if not endpoints or set(endpoints) <= set(reported):
                processes = of_cluster(status.processes)
    except ClusterError:
        if not endpoints:
            raise
    if not endpoints and not reported:
        raise ClusterError("no gateway has reported; see `cs-cluster status`, or name one with --address")
    return [_resolve(endpoint) for endpoint in endpoints or reported], processes


def _reachable(endpoint: Endpoint, host: str | None) -> Endpoint:
    """Replace a gateway's wildcard address with the `host` of its node."""
    from connserver.config import Endpoint

    return Endpoint(host, endpoint.port) if host and endpoint.host in WILDCARD_HOSTS else endpoint


def _resolve(endpoint: Endpoint) -> tuple[str, int]:
    from connserver.util.resolver import RESOLVER, UNKNOWN_HOST

    addresses = RESOLVER.find(endpoint.host, endpoint.port)
    if not addresses:
        raise ClusterError(f"{endpoint}: the host cannot be resolved; {UNKNOWN_HOST}")
    return addresses[0], endpoint.port


def _read_limits(address: tuple[str, int]) -> Mapping[str, Any]:
    """Return the gateway's rate limits. Raises ClusterError if the server is not a gateway."""
    from connserver.client.blocking import Client
    from connserver.protocol.encodings import Encoding

    with Client(*address, Encoding.JSON) as client:
        client.send({"msg": "hello"})
        reply, _ = client.reply(HELLO_TIMEOUT_S)
    limits = reply.message.get("limits")
    if not isinstance(limits, dict):
        raise ClusterError(f"{address[0]}:{address[1]} is not a ConnServer gateway")
    return limits


def _login_fields(
    config: ClusterConfig | None, login: dict[str, Any] | None, run: str, clients: int
) -> Sequence[Mapping[str, Any]]:
    from connserver.admin.players.tokens import guest_tokens
    from connserver.devtools.bench.job import PREFIX

    if login is not None or config is None:
        return [login or {}]
    tokens = guest_tokens(config.auth, [f"{PREFIX}{run}-{number}" for number in range(clients)])
    return [{"token": token} for token in tokens if token is not None] or [{}]


def _progress_text(text: str | None) -> str:
    return text or ""
