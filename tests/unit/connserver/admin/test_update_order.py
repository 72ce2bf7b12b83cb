"""The order of an update and its recovery, against a model of machines that know nothing of either."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import permutations, product
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest

from connserver.admin.deploy.layout import TAKEN_OVER, TakenOver
from connserver.admin.deploy.order import Action, Facts, Step, decide, describe, needs_stop
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.ssh import ConnectionLost
from connserver.admin.deploy.update import RESTARTS_ITSELF, Observation, carry_out, rescue
from connserver.admin.deploy.upload import activate
from connserver.admin.operations import ignore
from connserver.errors import ClusterError

LIBRARIES = {"same": {0, 1}, "compatible": {0, 1}, "added": {0}, "upgraded": set[int]()}
"""Which of the releases 0 and 1 have plugins that also load in the other's environment."""


@dataclass(frozen=True)
class Case:
    """How release 1 differs from release 0, and which of them is deployed over the other."""

    libraries: str
    migration: str
    plugins: int
    settings: str
    new: int
    machines: int

    def loads(self, release: int, environment: int) -> bool:
        return release == environment or release in LIBRARIES[self.libraries]

    @property
    def is_possible(self) -> bool:
        """Whether the releases can exist, and the preparation would accept them."""
        if not self.plugins:
            return self.migration == "none" and self.settings != "login" and self.loads(1, 0)
        if (self.libraries, self.settings, self.new, self.machines) == ("upgraded", "login", 0, 3):
            return False
        has_way_back = self.migration == "none" or (self.migration == "reversible" and self.loads(0, 1))
        return bool(self.new) or has_way_back


class Model:
    """`faults` says by its number how a step fails: "before" or "after" its effect, "midway", or "lost"."""

    def __init__(self, case: Case, faults: dict[int, str]) -> None:
        self.case, self.faults, self.old = case, faults, 1 - case.new
        self.names = [f"m{number}" for number in range(case.machines)]
        self.environments, self.files = [self.old] * case.machines, [self.old] * case.machines
        self.running, self.lost = set(range(case.machines)), set[int]()
        self.plugins = [self.old] * case.plugins
        self.settings = self.web = self.old
        self.is_migrated = case.migration != "none" and self.old == 1
        self.count, self.has_backup, self.has_paused = 0, False, False

    def stored_loads(self, environment: int) -> bool:
        return all(self.case.loads(each, environment) for each in self.plugins + [1] * self.is_migrated)

    @property
    def is_serving(self) -> bool:
        has_login = (self.case.settings, self.settings, self.plugins[:1]) != ("login", 1, [0])
        can_load = any(self.stored_loads(self.environments[each]) for each in self.running)
        return 2 * len(self.running) > self.case.machines and can_load and has_login

    def facts(self) -> list[Facts]:
        case = self.case
        return [
            Facts(
                machines=case.machines,
                is_running=machine in self.running,
                changes_environment=case.libraries != "same" and environment != case.new,
                changes_settings=case.settings != "same",
                old_runs_in_new=self.stored_loads(case.new),
                new_runs_in_old=case.loads(case.new, environment),
                old_reads_settings=self.reads(environment, case.new),
                adds_login=case.settings == "login" and self.settings < case.new,
            )
            for machine, environment in enumerate(self.environments)
        ]

    def reads(self, environment: int, files: int) -> bool:
        """A new key belongs to the deployed release, since an earlier ConnServer cannot be deployed."""
        is_newer = self.case.settings == "new key" and self.case.libraries != "same"
        return not (is_newer and files == self.case.new != environment)

    def perform(self, step: Step) -> None:
        fault, self.count = self.faults.get(self.count), self.count + 1
        if fault == "interrupted":
            raise KeyboardInterrupt
        if fault == "lost":
            self.lost.add(step.machine)
            self.running.discard(step.machine)
        require(fault != "before" and step.machine not in self.lost)
        self._act(step.action, step.machine, self.old if step.is_undo else self.case.new, fault == "midway")
        self.has_paused |= not self.is_serving
        require(fault is None)

    def _act(self, action: Action, machine: int, target: int, fails_midway: bool) -> None:
        files = self.files[machine]
        match action:
            case Action.BACKUP:
                self.has_backup = True
            case Action.FILES:
                self.files[machine] = target
            case Action.STOP:
                self.running.discard(machine)
            case Action.RESTART_IF_LOADABLE if not self.stored_loads(target):
                pass
            case Action.RESTART | Action.RESTART_IF_LOADABLE:
                assert self.stored_loads(target)
                require(machine not in self.running or len(self.running) == self.case.machines)
                self._start(machine, target, fails_midway)
            case Action.START:
                self._start(machine, target, fails_midway)
            case Action.AWAIT:
                require(self.is_serving)
            case Action.SETTINGS:
                self._validate(machine, self.environments[machine])
                self.settings = files
            case Action.PLUGINS:
                for index in [index for index, release in enumerate(self.plugins) if release != files]:
                    require(self.is_serving)
                    self._load(index, files)
                    require(not fails_midway)
            case Action.WEB:
                require(self.is_serving)
                self.web = files

    def _validate(self, machine: int, environment: int) -> None:
        files = self.files[machine]
        require(self.case.loads(files, environment) and self.reads(environment, files))

    def _start(self, machine: int, environment: int, fails_midway: bool) -> None:
        self._validate(machine, environment)
        self.running.discard(machine)
        self.environments[machine], files = environment, self.files[machine]
        require(not fails_midway)
        self.running.add(machine)
        if self.case.machines == 1:
            self.settings = files
        has_majority = 2 * len(self.running) > self.case.machines
        if has_majority and not self.is_serving and (files or not self.is_migrated):  # the last resort
            self.plugins = [files] * self.case.plugins
            self.is_migrated |= bool(files) and self.case.migration != "none"

    def _load(self, index: int, release: int) -> None:
        require(all(self.case.loads(release, self.environments[each]) for each in self.running))
        if index == 0 and release == 0:  # the first plugin has the migration and the login handler
            require(not (self.is_migrated and self.case.migration == "irreversible"))
            require((self.case.settings, self.settings) != ("login", 1))
        self.plugins[index] = release
        self.is_migrated |= self.plugins[0] == 1 and self.case.migration != "none"

    def observe(self, machine: int) -> Observation:
        require(machine not in self.lost)
        if machine not in self.running or not self.is_serving:
            return Observation()
        return Observation(
            is_serving=True,
            new_plugins=[f"p{index}" for index, each in enumerate(self.plugins) if each != self.old],
            old_plugins=[f"p{index}" for index, each in enumerate(self.plugins) if each == self.old],
            has_new_files=self.files[machine] != self.old,
            has_new_environment=self.environments[machine] != self.old,
        )

    def deploy(self) -> str:
        """Return the message of a failure, or ""."""
        try:
            carry_out(decide(self.facts()), self, ignore)
        except ClusterError as error:
            return str(error)
        return ""

    def assert_runs(self, release: int) -> None:
        assert self.is_serving and len(self.running) == self.case.machines, vars(self)
        assert {*self.plugins, *self.files, self.settings, self.web} == {release}, vars(self)
        if self.case.libraries != "same" and self.stored_loads(release):
            assert set(self.environments) == {release}, vars(self)

    def assert_is_true(self, message: str) -> None:
        assert ("NOT" in message) != self.is_serving, vars(self)
        if self.is_serving and self.plugins:
            claims = {(self.old,): "The previous version is", (self.case.new,): "The new version is"}
            assert claims.get(tuple({*self.plugins}), "and the previous one of") in message, vars(self)


def require(condition: bool) -> None:
    if not condition:
        raise ClusterError("refused")


@pytest.fixture(params=product(LIBRARIES, (1, 0), (1, 3)), ids=str)
def cases(request: pytest.FixtureRequest) -> list[tuple[Case, range]]:
    """Each possible case with the numbers of its steps."""
    libraries, new, machines = request.param
    rows = product(("none", "reversible", "irreversible"), (0, 1, 2), ("same", "changed", "new key", "login"))
    table = (Case(libraries, *row, new, machines) for row in rows)
    # Settings that only the new environment reads cannot be applied while the data holds on to the old one.
    possible = (each for each in table if each.is_possible and not is_stuck(each))
    return [(case, range(len(decide(Model(case, {}).facts())))) for case in possible]


def is_stuck(case: Case) -> bool:
    return (case.libraries, case.migration, case.settings, case.new) == ("added", "reversible", "new key", 0)


def test_any_release_follows_any_other_and_stops_only_as_announced(cases):
    for case, _ in cases:
        model = Model(case, {})
        facts = model.facts()
        assert model.deploy() == "", case
        model.assert_runs(case.new)
        is_announced = any("STOP" in line for line in describe(facts))
        assert model.has_paused == is_announced == needs_stop(facts) == (case.libraries == "upgraded"), case
        assert model.has_backup == (case.libraries != "same")


@pytest.mark.parametrize("fault", ["before", "midway", "after"])
def test_a_version_serves_after_a_failure_of_any_step_and_a_repetition_succeeds(cases, fault):
    for case, numbers in cases:
        for number in numbers:
            model = Model(case, {number: fault})
            model.assert_is_true(model.deploy())
            assert model.is_serving, vars(model)
            is_final = case.libraries == "upgraded" or case.migration == "irreversible"
            if not (is_final and case.new in model.plugins):
                model.assert_runs(model.old)
            assert model.deploy() == "", vars(model)
            model.assert_runs(case.new)


def test_a_repetition_completes_an_interrupted_update(cases):
    for case, numbers in cases:
        for number in numbers:
            model = Model(case, {number: "interrupted"})
            with pytest.raises(KeyboardInterrupt):
                model.deploy()
            assert model.deploy() == "", vars(model)
            model.assert_runs(case.new)


def test_the_others_serve_if_a_machine_is_lost_at_any_step(cases):
    for case, numbers in cases:
        for number in numbers:
            model = Model(case, {number: "lost"})
            model.assert_is_true(model.deploy())
            assert model.is_serving == (case.machines == 3), vars(model)


def test_a_version_serves_if_the_recovery_fails_too(cases):
    for case, numbers in cases:
        for first, distance, fault in product(numbers, range(1, 9), ("before", "midway")):
            model = Model(case, {first: "midway", first + distance: fault})
            model.assert_is_true(model.deploy())
            assert model.is_serving, vars(model)


class Link:
    """A `Prepared` machine of the model, whose connection ends once the model has made `cut_at` steps."""

    def __init__(self, model: Model, machine: int, cut_at: int, *, loses_answer: bool) -> None:
        self.facts = model.facts()[machine]
        self.server = SimpleNamespace(destination=model.names[machine])
        self.progress = SimpleNamespace(say=ignore)
        self.is_guarded = False
        self._model = model
        self._machine = machine
        self._cut_at = cut_at
        self._loses_answer = loses_answer

    def _require_connection(self) -> None:
        if self._model.count >= self._cut_at:
            raise ConnectionLost("cut")

    def guard(self) -> None:
        self._require_connection()
        self.is_guarded = True

    def discard(self) -> None:
        pass

    def run(self, stage: str, *arguments: str, prefix: str) -> str:
        self._require_connection()
        if stage == "observe":
            return msgspec.json.encode(self._model.observe(self._machine)).decode()
        if stage == "step":
            self._model.perform(msgspec.json.decode(arguments[0], type=Step))
        if self._loses_answer:
            self._require_connection()
        return "true"


def rescue_together(model: Model, machines: list[int]) -> None:
    """While one machine waits for the game, the next ones notice the loss."""
    if not machines:
        return
    machine = machines.pop(0)

    def works() -> bool:
        if machine not in model.running:
            return False
        rescue_together(model, machines)
        return model.is_serving and model.stored_loads(model.environments[machine])

    rescue(lambda step: model.perform(step._replace(machine=machine)), works, ignore)
    rescue_together(model, machines)


@pytest.mark.parametrize("migration", ["none", "irreversible"])
@pytest.mark.parametrize("start_fails", [False, True])
def test_a_connection_that_is_cut_at_any_step_never_leaves_the_game_stopped(migration, start_fails):
    case = Case("upgraded", migration, 1, "new key", 1, 3)
    actions = [step.action for step in decide(Model(case, {}).facts())]
    first_start = actions.index(Action.START)
    cuts = range(first_start + 2, first_start + 11) if start_fails else range(1, len(actions))
    for cut_at, loses_answer, order in product(cuts, (False, True), permutations(range(3))):
        model = Model(case, {first_start: "midway"} if start_fails else {})
        links = [Link(model, machine, cut_at, loses_answer=loses_answer) for machine in range(3)]
        said: list[str] = []
        with pytest.raises(ClusterError, match=r"INCOMPLETE.*deploy again") as caught:
            activate(links, SimpleNamespace(say=said.append))
        assert ("Returning to the previous version" in said) == start_fails
        assert len(model.running) == 3 or RESTARTS_ITSELF in str(caught.value)
        serving = model.plugins[0]
        rescue_together(model, [machine for machine in order if links[machine].is_guarded])
        assert model.is_serving, vars(model)
        assert len(model.running) == 3, vars(model)
        assert {*model.environments, *model.plugins} == {serving}, vars(model)
        assert model.deploy() == "", vars(model)
        model.assert_runs(case.new)


def test_plugins_that_need_a_new_feature_follow_the_end_of_the_upgrade():
    actions = [step.action for step in decide([Facts(changes_environment=True, needs_finish=True)])]
    assert actions.index(Action.RESTART) < actions.index(Action.FINISH) < actions.index(Action.PLUGINS)


@pytest.mark.parametrize("machines", [1, 3])
def test_harm_that_players_write_just_before_a_stop_keeps_the_previous_version(machines):
    class LateHarm(Model):
        def perform(self, step: Step) -> None:
            require(step.action is not Action.CHECK or self.is_serving)
            super().perform(step)

    model = LateHarm(Case("upgraded", "none", 1, "same", 1, machines), {})
    with pytest.raises(ClusterError, match="The previous version is serving"):
        carry_out(decide(model.facts()), model, lambda text: None)
    assert model.plugins == [0] and model.is_serving


def test_a_stop_needs_all_machines():
    with pytest.raises(ClusterError, match="must stop all 3 machines"):
        decide([Facts(machines=3, old_runs_in_new=False, new_runs_in_old=False)] * 2)


@pytest.mark.parametrize("action", [Action.FILES, Action.STOP])
def test_a_superseded_update_recovers_only_if_it_has_stopped_machines(action):
    def perform(step):
        if step.machine:
            raise TakenOver(f"b: {TAKEN_OVER}")

    machines = Mock(names="ab", perform=Mock(wraps=perform), observe=lambda _: Observation())
    with pytest.raises(ClusterError, match=TAKEN_OVER):
        carry_out([Step(action, 0), Step(action, 1)], machines, ignore)
    assert (machines.perform.call_count > 2) == (action is Action.STOP)
    assert f'"{TAKEN_OVER}", "is_taken_over": true' in script("install.sh")
