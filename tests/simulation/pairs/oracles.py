"""The rules that hold whenever the commands of a case have ended."""

from __future__ import annotations

from collections.abc import Callable

from connserver.admin.polling import until
from connserver.cluster.admin_api.status import GetStatus, Status
from tests.simulation.pairs.cluster import GROUPS, PAYEES, SECRET, Cluster
from tests.simulation.pairs.commands import Command
from tests.simulation.pairs.operation import Ensures
from tests.simulation.pairs.releases import ADDON, GAME, UNITS
from tests.simulation.pairs.rollbacks import RollbackOracle, is_ambiguous
from tests.simulation.swarm.failures import require

PLUGINS = (GAME, ADDON)
SETTLE_TIMEOUT_S = 10.0


class Oracles:
    def __init__(self, cluster: Cluster, commands: list[Command]) -> None:
        self._cluster = cluster
        self._commands = commands
        self._initial = {subject: cluster.values(subject) for subject in (*PLUGINS, SECRET)}
        self._rollbacks = RollbackOracle(cluster)

    def check(self) -> None:
        require(all(command.has_ended for command in self._commands), "a command does not end")
        self._require_status(_is_settled, "the cluster does not settle")
        self._check_payments()
        for command in self._commands:
            promise = command.operation.promise
            if command.has_succeeded and isinstance(promise, Ensures):
                require(promise.condition(self._cluster, command.result), "a promise is broken", command.name)
            if command.operation.is_rollback:
                self._rollbacks.check(command, self._changes_of(GAME))
        for subject in self._initial:
            self._check_values(subject)
        self.check_open_changes()
        self._check_closed_changes()

    def check_open_changes(self) -> None:
        """This rule also holds while commands are held."""
        if any(self._cluster.is_mixed(plugin) for plugin in PLUGINS):
            self._require_status(_has_open_change, "versions differ, and the status does not say so")

    def _changes_of(self, subject: str) -> list[Command]:
        return [command for command in self._commands if command.operation.subject == subject]

    def _require_status(self, condition: Callable[[Status], bool], rule: str) -> None:
        admin = self._cluster.admin
        if not until(admin.clock, lambda: condition(admin.call(GetStatus())), SETTLE_TIMEOUT_S):
            require(False, rule, admin.call(GetStatus()).operations, self._cluster.values(GAME))

    def _check_payments(self) -> None:
        """Wait for one more payment from each purse."""
        cluster = self._cluster
        before = cluster.purses()

        def have_arrived() -> bool:
            purses = cluster.purses()
            return all(purses[payee]["received"] > before[payer]["sent"] for payer, payee in PAYEES.items())

        require(cluster.scripts.wait(have_arrived, SETTLE_TIMEOUT_S, 0.02), "payments do not arrive")
        purses = cluster.purses()
        for payer, payee in PAYEES.items():
            require(
                not purses[payee]["wrong_amounts"], "a payment arrives with a wrong amount", purses[payee]
            )
            require(purses[payee]["received"] <= purses[payer]["sent"], "a payment arrives twice")

    def _check_values(self, subject: str) -> None:
        values = self._cluster.values(subject)
        for group, value in values.items():
            allowed = self._allowed_values(subject, group)
            require(value in allowed, "a group contradicts what the commands reported", subject, values)
        latest = _latest(self._changes_of(subject), group=None)
        if latest and all(_is_promised(command, group=None) for command in latest):
            require(not self._cluster.is_mixed(subject), "complete changes leave groups apart", values)

    def _allowed_values(self, subject: str, group: int) -> set[str]:
        latest = _latest(self._changes_of(subject), group)
        allowed = set()
        if not any(_is_promised(command, group) for command in latest):
            initial = self._initial[subject]
            allowed.update([initial[group]] if group in initial else initial.values())
        for command in latest:
            promise = command.operation.promise
            if command.operation.is_rollback:
                allowed.update([command.result.now] if command.has_succeeded else UNITS)
            elif promise.group in (None, group) or group >= GROUPS:  # a new group can inherit a canary
                allowed.add(promise.value)
        return allowed

    def _check_closed_changes(self) -> None:
        if not any(self._cluster.is_mixed(plugin) or self._may_be_open(plugin) for plugin in PLUGINS):
            self._require_status(lambda status: not _has_open_change(status), "a finished change stays open")

    def _may_be_open(self, plugin: str) -> bool:
        """Whether a fault has stopped the last change of a plugin."""
        changes = self._changes_of(plugin)
        return bool(changes) and changes[-1].is_interrupted


def _is_settled(status: Status) -> bool:
    """A plugin change stays open until a command ends it."""
    is_idle = all(operation.kind == "plugin" for operation in status.operations)
    return is_idle and all(group.state == "ready" for group in status.groups)


def _has_open_change(status: Status) -> bool:
    return any(operation.kind == "plugin" for operation in status.operations)


def _is_promised(command: Command, group: int | None) -> bool:
    """Whether a command has acknowledged its change for a group, or with None, for all groups."""
    return command.has_succeeded and command.operation.promise.group in (None, group)


def _latest(changes: list[Command], group: int | None) -> list[Command]:
    """Return the commands that may have had an effect which no later one has replaced."""
    replaced_at = max((each.started_at for each in changes if _is_promised(each, group)), default=0.0)
    effective = [each for each in changes if not each.denies_changes and not is_ambiguous(each)]
    return [each for each in effective if each.ended_at > replaced_at]
