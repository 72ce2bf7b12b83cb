"""Plans a deployment to one or several machines, and refuses what could not be completed. Changes nothing."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from connserver.admin.deploy.backup_source import BackupSource
from connserver.admin.deploy.domain import Domain
from connserver.admin.deploy.network import Network, candidate_hosts, choose_network, probe_all
from connserver.admin.deploy.outages import refuse_needed_disk, surveyed_outage
from connserver.admin.deploy.plan import Plan, Release, describe_plan, plan_machine, read_release
from connserver.admin.deploy.provenance import overwrite_warning
from connserver.admin.deploy.roles import Roles, assign_roles, describe_nodes
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.deploy.survey import Survey, survey
from connserver.admin.host.checks.production_settings import cores_advice, useful_groups
from connserver.admin.operations import Progress
from connserver.admin.status import history_warning
from connserver.cluster.outage import Outage
from connserver.config import ClusterConfig, NodeConfig, node_ports, ranges
from connserver.config.differences import listed
from connserver.config.schema import StorageConfig
from connserver.errors import ClusterError
from connserver.util.resolver import RESOLVER

MAX_ROUND_TRIP_MS: Final = 10


@dataclass(frozen=True, slots=True)
class Deployment:
    """What `deploy` will do. `servers` and `plans` are by destination."""

    release: Release
    servers: dict[str, Server]
    plans: dict[str, Plan]
    roles: Roles
    network: Network
    domain: Domain | None
    outage: Outage | None

    @property
    def offered_secrets(self) -> list[str]:
        """The changed secrets that `replacing_secrets` would accept, and has not been given yet."""
        if self.roles.unlisted or self.roles.dead:
            return []
        differing = {secret for name in self.roles.members for secret in self.plans[name].differing_secrets}
        replaced = {secret for plan in self.plans.values() for secret in plan.replaced_secrets}
        return sorted(differing.intersection(self._first.replaceable_secrets) - replaced)

    @property
    def cores(self) -> int:
        """The CPU cores of the smallest machine."""
        return min(plan.server.cores for plan in self.plans.values())

    @property
    def groups(self) -> int:
        """The number of partition groups that the game has."""
        return self._first.groups

    @property
    def suggested_groups(self) -> int:
        """The number of partition groups that suits the machines."""
        return useful_groups(self._first.initial_groups, self.cores, self.roles.size)

    @property
    def offers_growth(self) -> bool:
        """Whether new machines bring cores that the game cannot use. Later, `check --production` says so."""
        has_new_machines = bool(self.roles.newcomers) or not self._first.server.command
        return has_new_machines and self.groups < self.suggested_groups

    @property
    def _first(self) -> Plan:
        return self.plans[self.roles.members[0]]


def plan_machines(
    config: ClusterConfig,
    servers: Sequence[Server],
    backup: BackupSource | None,
    *,
    force: bool,
    progress: Progress,
) -> Deployment:
    """Raises ClusterError. `force` discards edits on the servers, and permits starting over."""
    release = read_release(config, progress.show)
    surveys, failures = _survey_all(servers, config.cluster.name)
    if outage := surveyed_outage(surveys):
        progress.say(str(outage))
    if failures:
        advice = ". If that machine is down, leave it out" if surveys else ""
        if surveys and not outage:
            advice += ", or name an empty one to replace it"
        raise ConnectionLost(f"{failures[0]}{advice}")
    roles = assign_roles(surveys, config.cluster.name)
    for newcomer in roles.newcomers:
        refuse_needed_disk(newcomer, outage)
    plans = {}
    for name, found in surveys.items():
        try:
            plan = plan_machine(release, found, backup, force=force, is_joining=name not in roles.members)
        except ClusterError as error:
            raise ClusterError(f"{name}: {error}" if len(servers) > 1 else str(error)) from None
        plans[name] = replace(plan, machines=roles.size)
    _refuse_partial_restart([plans[name] for name in roles.members], roles)
    first = plans[roles.members[0]]
    domain = _look_up_domain(first, servers, surveys)
    if first.is_new_game and domain and not force:
        _refuse_second_game(domain)
    network = Network({})
    if roles.newcomers or roles.moved:
        network = _check_network(first, servers, surveys, roles)
    by_name = {each.destination: each for each in servers}
    return Deployment(release, by_name, plans, roles, network, domain, outage)


def _refuse_second_game(domain: Domain) -> None:
    """An operator who wants to add a machine may name only that one, which would start an empty game."""
    if address := domain.served_elsewhere():
        raise ClusterError(
            f"a game already answers for {domain.https.domain} at {address}, and this would start another "
            "one without its data. To add or replace a machine, also name those that run the game. To move "
            "the game, pass --from BACKUP; to start over, pass --force"
        )


def replacing_secrets(deployment: Deployment, secrets: Collection[str]) -> Deployment:
    """Return a deployment that also overwrites these secret files. Raises ClusterError."""
    roles = deployment.roles
    replaceable = deployment.plans[roles.members[0]].replaceable_secrets
    for secret in secrets:
        if secret not in replaceable:
            raise ClusterError(
                f"--replace-secret {secret}: name a secret file that exists here and that cluster.toml uses, "
                f"other than the DSN and the cluster secret. This game has {listed(replaceable) or 'none'}"
            )
        if absent := [*roles.unlisted, *roles.dead]:
            raise ClusterError(
                f"a new {secret} needs every machine, including {describe_nodes(absent)}; name them all"
            )
    plans = {
        name: replace(plan, replaced_secrets=(*plan.replaced_secrets, *secrets))
        for name, plan in deployment.plans.items()
    }
    return replace(deployment, plans=plans)


def _survey_all(servers: Sequence[Server], cluster: str) -> tuple[dict[str, Survey], list[ConnectionLost]]:
    """Continues after a machine that does not answer, because the others can tell whether it is needed."""
    surveys: dict[str, Survey] = {}
    failures = []
    for server in servers:
        if server.destination in surveys:
            raise ClusterError(f"{server.destination} is named twice; name each machine once")
        try:
            surveys[server.destination] = survey(server, cluster)
        except ConnectionLost as error:
            failures.append(error)
    return surveys, failures


def _refuse_partial_restart(members: Sequence[Plan], roles: Roles) -> None:
    """Plugins and web files reach every node through the cluster. All else needs each machine's disk."""
    absent = [*roles.unlisted, *roles.dead]
    if absent and any(plan.changes_environment or plan.changes_settings for plan in members):
        raise ClusterError(
            "this version changes ConnServer, the libraries or cluster.toml, which needs every machine, "
            f"including {describe_nodes(absent)}. Name them all. For one that is lost, name an empty "
            "machine, or run `cs-cluster node remove` on a server first. Until then, only plugins and web "
            "files can be deployed"
        )


def _look_up_domain(first: Plan, servers: Sequence[Server], surveys: Mapping[str, Survey]) -> Domain | None:
    https = first.config.https
    if first.server.domain is not None:
        https = replace(https, domain=first.server.domain)
    if not https.domain:
        return None
    machines = {}
    for server in servers:
        own = surveys[server.destination].addresses
        resolved = RESOLVER.find(server.host)
        other_ipv4 = {address for address in resolved if address not in own and ":" not in address}
        if server.host == https.domain and len(other_ipv4) > 1:
            raise ClusterError(
                f"{server.host} names several machines, so `ssh` may reach another one each time; name each "
                "machine by its own address"
            )
        machines[server.destination] = {*own, *resolved}
    return Domain(https, RESOLVER.find(https.domain), machines)


def _check_network(
    first: Plan, servers: Sequence[Server], surveys: Mapping[str, Survey], roles: Roles
) -> Network:
    needed = _needed_ports(first)
    for name, found in surveys.items():
        if found.cluster.is_networked:
            continue  # its own node listens on these ports
        if taken := sorted(needed & found.ports):
            raise ClusterError(f"{name} already uses port {ranges(taken)}; stop the program that uses it")
    candidates = candidate_hosts(surveys, roles)
    ports = sorted(needed)
    answers = probe_all(servers, candidates, ports)
    return choose_network(candidates, ports, answers)


def _needed_ports(first: Plan) -> set[int]:
    """The ports of the inviting node, of its invitations, and of a new node."""
    inviter = first.server.cluster.node or first.config.nodes[0]
    new = NodeConfig(name="", host="new")
    storage = StorageConfig(dsn="the server's") if first.server.has_dsn else first.config.storage
    cluster = replace(first.config.cluster, partition_groups=first.groups)
    grown = replace(first.config, cluster=cluster, storage=storage, nodes=(inviter, new))
    return {inviter.gossip_port - 1, *node_ports(grown, inviter.name), *node_ports(grown, new.name)}


def describe_deployment(deployment: Deployment, *, grows: bool = False) -> Iterator[str]:
    """Yield the steps and warnings of a deployment as sentences."""
    roles = deployment.roles
    for name, node in roles.moved.items():
        yield (
            f"Change the address of {describe_nodes([node])} to {deployment.network.hosts[name]}, because "
            f"{name} no longer has the former one. The nodes restart one at a time."
        )
    places = defaultdict[str, list[str]](list)
    for name in roles.members:
        for step in describe_plan(deployment.plans[name]):
            places[step].append(name)
    for step, names in places.items():
        yield step if len(names) == len(roles.members) else f"{listed(names)}: {step}"
    yield from _describe_membership(deployment)
    if grows:
        yield _describe_growth(deployment)
    elif deployment.offers_growth:
        cores = deployment.cores * roles.size
        yield f"Note: {cores_advice(deployment.groups, deployment.suggested_groups, cores, 'deploy --grow')}."
    yield from (f"Warning: {warning}" for warning in _warnings(deployment))


def _describe_growth(deployment: Deployment) -> str:
    if deployment.groups >= deployment.suggested_groups:
        return "Spread the primaries. The game already has enough partition groups for these CPU cores."
    return f"SPLIT the game into {deployment.suggested_groups} partition groups. That cannot be undone."


def _describe_membership(deployment: Deployment) -> Iterator[str]:
    roles = deployment.roles
    hosts = deployment.network.hosts
    first = roles.members[0]
    if roles.newcomers and not deployment.plans[first].server.cluster.is_networked:
        yield f"Do that on {first}, then keep one node there, which the others reach at {hosts[first]}."
    for each in roles.newcomers:
        if each.replaces is None:
            yield f"Add {each.destination}, at {hosts[each.destination]}."
        elif each.has_same_address:
            yield f"Rebuild the dead node {describe_nodes([each.replaces])} on {each.destination}."
        else:
            yield (
                f"REPLACE the dead node {describe_nodes([each.replaces])} with {each.destination}, at "
                f"{hosts[each.destination]}. The old machine cannot return."
            )
    if roles.newcomers:
        yield (
            "Give each new machine ConnServer, and the cluster's secrets and data. Nodes restart when their "
            "list changes; players wait for a few seconds each time, and stay logged in."
        )
    if absent := [*roles.unlisted, *roles.dead]:
        yield f"Keep {describe_nodes(absent)} in the cluster, which distributes plugins and web files."


def _overwrite_warnings(deployment: Deployment) -> Iterator[str]:
    release = deployment.release
    members = (deployment.plans[name] for name in deployment.roles.members)
    changing = (plan for plan in members if plan.edited or plan.removed or plan.changes_environment)
    for deployed in dict.fromkeys(plan.server.record.provenance for plan in changing):
        if not deployed:
            continue
        if warning := overwrite_warning(deployed, release.provenance, release.config.file.parent):
            yield warning


def _history_warnings(deployment: Deployment) -> Iterator[str]:
    status = deployment.plans[deployment.roles.members[0]].server.cluster.status
    for each in deployment.roles.newcomers:
        if status is None or each.replaces is None or each.has_same_address:
            continue
        if warning := history_warning(status, each.replaces.name):
            yield warning


def _warnings(deployment: Deployment) -> Iterator[str]:
    roles = deployment.roles
    for node in roles.dead:
        if deployment.outage and node.name in deployment.outage.needed_nodes:
            yield f"{describe_nodes([node])} is down, and the game needs it. Start it, and keep its disk."
        else:
            yield f"{describe_nodes([node])} is down. Start it, or name an empty machine to replace it."
    yield from _history_warnings(deployment)
    yield from _overwrite_warnings(deployment)
    if roles.size == 2:
        yield "with two machines, one has all game data, and its failure stops the game. Add a third."
    if (round_trip_ms := deployment.network.round_trip_ms) > MAX_ROUND_TRIP_MS:
        yield (
            f"a round trip between the machines takes {round_trip_ms:.0f} ms, and every write waits for one. "
            "Rent them in one region."
        )
    if deployment.domain:
        yield from deployment.domain.warnings(has_all_machines=not (roles.unlisted or roles.dead))
