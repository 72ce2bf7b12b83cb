"""Carries out a deployment: updates the members, has the newcomers join, and updates them all.

Every step leaves a cluster from whose survey the same command continues.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from connserver.admin.deploy.cluster_settings import with_hosts
from connserver.admin.deploy.layout import GAME, SETTINGS, AddressOrder, JoinOrder
from connserver.admin.deploy.machines import Deployment
from connserver.admin.deploy.outages import refuse_needed_disk, surveyed_outage
from connserver.admin.deploy.plan import Plan, plan_machine
from connserver.admin.deploy.roles import Newcomer
from connserver.admin.deploy.survey import Survey, survey
from connserver.admin.deploy.upload import Prepared, activate, describe_update, prepare, stops_game
from connserver.admin.operations import Progress
from connserver.errors import ClusterError

JOIN_COMMAND: Final = "cs-cluster node join "
"""Begins each command that `connserver.admin.joining.invite` returns. The endpoint and the token follow."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Execution:
    """`confirm` asks a question, and raises an exception unless the answer is yes."""

    deployment: Deployment
    progress: Progress
    confirm: Callable[[str], None]
    allow_deletion: bool
    allow_harm: bool

    def run(self) -> bool:
        """Return whether nothing is left to do; otherwise that was reported. Raises ClusterError."""
        deployment = self.deployment
        plans = deployment.plans
        if deployment.roles.moved:
            self._follow_addresses()
        if deployment.roles.newcomers:
            self._add_newcomers()
        if deployment.roles.moved or deployment.roles.newcomers:
            plans = {name: self._plan_again(name) for name in plans}
        if not self._update(plans):
            return False
        problems = [*deployment.domain.unreachable()] if deployment.domain else []
        for problem in problems:
            self.progress.say(problem)
        return not problems

    def _plan_again(self, name: str) -> Plan:
        """Plan from a new survey, because a join or a new address has changed the machine's cluster.toml."""
        former = self.deployment.plans[name]
        plan = plan_machine(self.deployment.release, self._survey(name), force=True)
        return replace(plan, replaced_secrets=former.replaced_secrets, machines=former.machines)

    def _follow_addresses(self) -> None:
        """Give every machine settings with the new addresses of the nodes that have moved."""
        roles = self.deployment.roles
        # With `is_joining`, a machine only builds its environment, and does not check the game yet.
        plans = {name: replace(plan, is_joining=True) for name, plan in self.deployment.plans.items()}
        hosts = {node.name: self.deployment.network.hosts[name] for name, node in roles.moved.items()}
        with ExitStack() as uploads:
            prepared = {name: self._prepare(name, plans, uploads) for name in plans}
            views = {name: self._survey(name).cluster for name in plans}
            newest = max((view.settings for view in views.values()), key=lambda each: each.rank)
            settings = with_hosts(newest, hosts)
            # Running machines come first, because they refuse if the settings have changed meanwhile.
            names = sorted(plans, key=lambda name: name in roles.moved or not views[name].live)
            try:
                for name in names:
                    order = AddressOrder(settings, has_moved=name in roles.moved)
                    prepared[name].run(
                        "adopt-addresses", input=msgspec.json.encode(order), prefix=f"{name}: "
                    )
                if not roles.dead:  # no node restarts while another is down
                    prepared[names[0]].run("await-addresses")
            except ClusterError, KeyboardInterrupt:
                self.progress.say(
                    "Not all machines use the new addresses yet. To continue, repeat this command."
                )
                raise

    def _add_newcomers(self) -> None:
        roles = self.deployment.roles
        plans = self.deployment.plans
        with ExitStack() as uploads:
            prepared = [self._prepare(each.destination, plans, uploads) for each in roles.newcomers]
            # Growing can need this release's features. But no node may restart while another is dead.
            is_repair = any(each.replaces for each in roles.newcomers)
            if not is_repair:
                is_complete = self._update({name: plans[name] for name in roles.members})
                if not is_complete:
                    self.progress.say(
                        "Do nothing yet: that is retried once all machines have joined. A certificate often "
                        "fails while the domain names a machine that is still empty."
                    )
            try:
                for newcomer, machine in zip(roles.newcomers, prepared, strict=True):
                    self.progress.say(f"Adding {newcomer.destination}")
                    machine.run("join", input=msgspec.json.encode(self._invite(newcomer)))
            except ClusterError, KeyboardInterrupt:
                self.progress.say("Not all machines have joined yet. To continue, repeat this command.")
                raise

    def _invite(self, newcomer: Newcomer) -> JoinOrder:
        """Run `cs-cluster node invite` on the first member, and return what the newcomer needs to join."""
        name = self.deployment.roles.members[0]
        hosts = self.deployment.network.hosts
        inviter = self._survey(name)
        file = f"{self.deployment.plans[name].home}/{GAME}/{SETTINGS}"
        service_python = inviter.command.partition(" ")[0]
        words = [service_python, "-P", "-m", "connserver.cli", "--cluster", file]
        words += ["node", "invite", "--yes", "--json", "--host", hosts[name]]
        old = newcomer.replaces
        if old is not None and not newcomer.has_same_address:
            # Minutes have passed since the plan, enough for a reboot.
            if old.name in inviter.cluster.live or not inviter.cluster.live:
                raise ClusterError(f"{name} no longer reports {old.name} as down, so it was not replaced")
            refuse_needed_disk(newcomer, surveyed_outage({name: inviter}))
            words += ["--replace", old.name]
        lines: list[str] = []
        if not self.deployment.servers[name].run(words, lines.append):
            raise ClusterError(f"`cs-cluster node invite` has failed on {name}; see above")
        # The output is JSON, in which the command is a string that ends at the next quote.
        endpoint, token = "".join(lines).partition(JOIN_COMMAND)[2].partition('"')[0].split()
        return JoinOrder(endpoint, token, hosts[newcomer.destination], inviter.record)

    def _update(self, plans: Mapping[str, Plan]) -> bool:
        """Deploy the release to these machines, and return whether nothing is left to do."""
        with ExitStack() as uploads:
            prepared = [self._prepare(name, plans, uploads) for name in plans]
            if steps := list(describe_update(prepared)):
                self.progress.say("The order of the update:")
            for step in steps:
                self.progress.say(f"  - {step}")
            if stops_game(prepared):
                self.confirm("Stop the game for this update?")
            if any(plan.backup for plan in plans.values()):
                self.confirm("Restore now?")
            uploads.pop_all()  # from here on, `activate` is responsible for deleting the uploads
        return activate(prepared, self.progress)

    def _prepare(self, name: str, plans: Mapping[str, Plan], uploads: ExitStack) -> Prepared:
        servers = self.deployment.servers
        if len(servers) > 1:
            self.progress.say(f"Preparing {name}")
        consent = {"allow_deletion": self.allow_deletion, "allow_harm": self.allow_harm}
        prepared = prepare(plans[name], servers[name], self.progress, **consent)
        uploads.callback(prepared.discard)
        return prepared

    def _survey(self, name: str) -> Survey:
        return survey(self.deployment.servers[name], self.deployment.release.config.cluster.name)
