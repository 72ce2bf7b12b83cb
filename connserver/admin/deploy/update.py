"""Carries out the steps of an update, and undoes them if one fails. All effects go through `Machines`.

A single server runs this itself. For several, it runs on the developer's machine, and a server that loses
its connection during a stop continues with `rescue`, after `session.SILENCE_S` without a message.

Invariant: what a failure's message says about the serving version was observed afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, Protocol

from msgspec import Struct

from connserver.admin.deploy.layout import TakenOver
from connserver.admin.deploy.order import RESTARTS, Action, Step, on_each
from connserver.admin.deploy.ssh import ConnectionLost
from connserver.config.differences import listed
from connserver.errors import ClusterError

CLUSTER_WIDE: Final = frozenset({Action.AWAIT, Action.FINISH, Action.PLUGINS, Action.WEB})
"""The actions that one machine performs for all."""
RESTARTS_ITSELF: Final = (
    "A machine that has lost its connection starts the game by itself, with the previous version unless the "
    "new one already serves. The machines may run different versions until the next deploy"
)


class Observation(Struct, frozen=True, kw_only=True):
    """What runs, as one machine sees it. Plugins that the update does not change are in neither list."""

    is_serving: bool = False
    new_plugins: Sequence[str] = ()
    old_plugins: Sequence[str] = ()
    has_new_files: bool = False
    has_new_environment: bool = False
    has_raised_level: bool = False
    """Whether this update has raised a retired feature level, which rules out the previous ConnServer."""


class Machines(Protocol):
    """The machines of an update, by their index in `names`. Both methods raise ClusterError."""

    names: Sequence[str]

    def perform(self, step: Step) -> None:
        """Carry out a step. One that fails may have been done in part."""

    def observe(self, machine: int) -> Observation:
        """Report what runs."""


def carry_out(steps: Sequence[Step], machines: Machines, say: Callable[[str], None]) -> None:
    """Raises ClusterError, with the version that serves, if a step fails."""
    for count, step in enumerate(steps, 1):
        try:
            machines.perform(step)
        except ClusterError as error:
            done = {each.action for each in steps[: count - 1]}
            has_begun_stop = Action.DETACH in done or Action.STOP in done
            is_stopped = has_begun_stop and Action.AWAIT not in done
            if isinstance(error, TakenOver) and not is_stopped:
                raise  # a recovery would undo the other deployment's steps
            say(f"Failed: {error}")
            recovery = _Recovery(machines, say)
            recovery.run(steps[:count], steps[count:])
            observed = _observe(machines)
            sentences = [str(error).rstrip("."), *_describe_state(observed, machines.names)]
            if isinstance(error, ConnectionLost) and step.machine not in observed:
                sentences.append(f"{machines.names[step.machine]} may still complete its last step")
            has_stopped = recovery.has_stopped or Action.STOP in {*done, step.action}
            is_cut_off = len(machines.names) > 1 and len(observed) < len(machines.names)
            if has_stopped and is_cut_off:
                sentences.append(RESTARTS_ITSELF)
            if recovery.problems:
                sentences.append(f"Not everything could be repaired: {recovery.problems[0].rstrip('.')}")
            if recovery.problems or is_cut_off:
                sentences.append("See `cs-cluster status` on the server, and deploy again")
            raise ClusterError(". ".join(sentences)) from None


def rescue(perform: Callable[[Step], None], works: Callable[[], bool], say: Callable[[str], None]) -> None:
    """Bring back one machine, without knowing how far the update has come on the others.

    `works` waits until the game is served, and fails if this machine is stopped or cannot load its plugins.
    All machines try the previous version first, and so end with it unless the game data has the new plugins.
    `perform` refuses the previous version once this machine has raised a retired feature level.
    """

    def start(*, is_undo: bool) -> bool:
        say(f"The connection was lost; starting the {'previous' if is_undo else 'new'} version")
        try:
            for step in on_each([0], Action.STOP, Action.FILES, Action.START, is_undo=is_undo):
                perform(step)
        except ClusterError as error:
            say(f"Failed: {error}")
            return False
        return True

    if works():
        return
    has_started_previous = start(is_undo=True)
    if has_started_previous and works():
        return
    has_started_new = start(is_undo=False)
    if not has_started_new:
        start(is_undo=True)  # it may have lacked only the other machines


class _Recovery:
    """Leads the machines that still answer to the previous version or, if that cannot serve, to the new."""

    def __init__(self, machines: Machines, say: Callable[[str], None]) -> None:
        self.problems: list[str] = []
        self.has_stopped = False
        self._machines = machines
        self._say = say
        self._observed = _observe(machines)
        self._reachable = sorted(self._observed, key=lambda machine: not self._observed[machine].is_serving)
        """Serving machines come first, because the first one performs the actions in `CLUSTER_WIDE`."""

    def run(self, attempted: Sequence[Step], remaining: Sequence[Step]) -> None:
        if not self._reachable:
            return
        actions = [*dict.fromkeys(step.action for step in attempted)]
        if Action.START in actions and any(each.new_plugins for each in self._observed.values()):
            # Players have written data since the start, and no running version could check the way back.
            self._say("Continuing, because the new version already serves")
            self._attempt(*dict.fromkeys(step.action for step in remaining), among=remaining)
            return
        if any(each.has_raised_level for each in self._observed.values()):
            self._say("Keeping the new environment, because the game data already has its formats")
            self._start_idle_machines()
            return
        self._say("Returning to the previous version")
        if Action.STOP in actions:
            has_started = self._undo_stop(actions)
        else:
            has_started = self._undo_live(actions, attempted)
        if has_started:
            return
        is_serving = any(each.is_serving for each in _observe(self._machines).values())
        if not is_serving:
            self._say("Starting the new version, because the previous one does not serve")
            self._attempt(Action.STOP, Action.FILES, Action.START, Action.AWAIT)

    def _start_idle_machines(self) -> None:
        """Start the new version wherever the game is not served."""
        idle = [machine for machine in self._reachable if not self._observed[machine].is_serving]
        if idle:
            actions = (Action.STOP, Action.FILES, Action.START)
            self._attempt(*actions, Action.AWAIT, among=on_each(idle, *actions))

    def _undo_stop(self, actions: Sequence[Action]) -> bool:
        """Return whether the previous version has started."""
        if Action.START in actions:
            self._attempt(Action.STOP, is_undo=True)
        self._attempt(Action.FILES, Action.START, is_undo=True)
        if not self._attempt(Action.AWAIT, is_undo=True):
            return False
        self._attempt(Action.SETTINGS, Action.PLUGINS, Action.WEB, is_undo=True)
        return True

    def _undo_live(self, actions: Sequence[Action], attempted: Sequence[Step]) -> bool:
        """Undo the actions in reverse, as far as the game data allows. Returns False if a restart fails."""
        if Action.FILES in actions:
            has_previous_files = self._attempt(Action.FILES, is_undo=True)
            if not has_previous_files:
                self._attempt(Action.FILES)  # rather than leave a mix of both versions
                return False
        restarted = [step for step in reversed(attempted) if step.action in RESTARTS]
        if Action.RESTART_IF_LOADABLE in actions:
            # The previous plugins do not load in the new environment, so theirs must return first.
            has_previous_environment = self._restart(Action.RESTART, restarted)
            if not has_previous_environment:
                return False
        failed_action = actions[-1]
        for action in reversed(actions):
            if action in (Action.WEB, Action.SETTINGS, Action.UNIT):
                self._attempt(action, is_undo=True)
            elif action in (Action.PLUGINS, Action.DETACH):
                has_previous_plugins = self._attempt(Action.PLUGINS, is_undo=True)
                if has_previous_plugins:
                    continue
                # The new plugins stay, as after a migration without a way back, and so does what they need.
                earlier_actions = actions[: actions.index(action)]
                if Action.SETTINGS in earlier_actions:
                    self._attempt(Action.FILES, Action.SETTINGS)
                break
            elif action is Action.FINISH and action is not failed_action:
                break  # the previous ConnServer cannot run after a finished upgrade
            elif action is Action.RESTART:
                if Action.PLUGINS in actions:
                    # Workers keep importing a version that was rolled back, if the data needs its migrations.
                    return self._restart(Action.RESTART_IF_LOADABLE, restarted)
                return self._restart(Action.RESTART, restarted)
        return True

    def _restart(self, action: Action, restarted: Sequence[Step]) -> bool:
        """Give up at the first failure, because a second stopped machine would end the majority."""
        for step in restarted:
            observed = self._observed.get(step.machine)
            if observed is None:
                continue  # it does not answer
            if observed.is_serving and not observed.has_new_environment:
                continue  # it has never left the previous environment
            if not self._try_step(Step(action, step.machine, is_undo=True)):
                return False
        return True

    def _attempt(self, *actions: Action, is_undo: bool = False, among: Sequence[Step] | None = None) -> bool:
        """Perform the actions wherever they apply, and return whether all have succeeded."""
        earlier_problems = len(self.problems)
        for action in actions:
            steps = on_each(self._reachable, action, is_undo=is_undo)
            if action in CLUSTER_WIDE:
                steps = steps[:1]
            elif among is not None:
                steps = [step for step in steps if step in among]
            for step in steps:
                self._try_step(step)
        return len(self.problems) == earlier_problems

    def _try_step(self, step: Step) -> bool:
        self.has_stopped |= step.action is Action.STOP
        try:
            self._machines.perform(step)
        except ClusterError as error:
            self._say(f"Failed: {error}")
            self.problems.append(str(error))
            return False
        return True


def _observe(machines: Machines) -> dict[int, Observation]:
    observed = {}
    for machine in range(len(machines.names)):
        with suppress(ClusterError):
            observed[machine] = machines.observe(machine)
    return observed


def _describe_state(observed: Mapping[int, Observation], names: Sequence[str]) -> list[str]:
    if not observed:
        return ["The update is INCOMPLETE, and no machine answers, so the state of the game is NOT known"]
    serving = {names[machine]: each for machine, each in observed.items() if each.is_serving}
    if not serving:
        return ["The game is NOT serving" if len(observed) == len(names) else "The game may NOT be serving"]
    seen = next(iter(serving.values()))
    if seen.new_plugins and seen.old_plugins:
        text = (
            f"The game is serving with the new version of {listed(seen.new_plugins)}, and the previous one "
            f"of {listed(seen.old_plugins)}"
        )
    elif seen.new_plugins or (seen.has_new_files and not seen.old_plugins):
        text = "The new version is serving" + ("" if seen.has_new_files else ", with the previous settings")
    else:
        text = "The previous version is serving" + (", with the new files" if seen.has_new_files else "")
    if upgraded := [name for name, each in serving.items() if each.has_new_environment]:
        text += ", in the new environment" + (f" on {listed(upgraded)}" if len(upgraded) < len(names) else "")
    missing = [name for name in names if name not in serving]
    remedy = "If a machine is lost, deploy with an empty one in its place"
    return [text, f"It does not answer on {listed(missing)}", remedy] if missing else [text]
