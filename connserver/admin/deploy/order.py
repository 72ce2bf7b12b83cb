"""Decides in which order an update changes environment, files, settings and plugins. Pure.

Invariant: no machine restarts into an environment that cannot load the plugins in the cluster's state, unless
all machines have stopped. The workers then load the game's directory instead, as their last resort.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum, auto
from typing import Final, NamedTuple

from msgspec import Struct

from connserver.errors import ClusterError


class Action(StrEnum):
    """What a step does. Each can be repeated; see `server.steps`."""

    BACKUP = auto()
    CHECK = auto()
    FILES = auto()
    RESTART = auto()
    RESTART_IF_LOADABLE = auto()
    FINISH = auto()
    UNIT = auto()
    SETTINGS = auto()
    DETACH = auto()
    PLUGINS = auto()
    WEB = auto()
    STOP = auto()
    START = auto()
    AWAIT = auto()


RESTARTS: Final = frozenset({Action.RESTART, Action.RESTART_IF_LOADABLE})


class Step(NamedTuple):
    """An action on the machine with this index, towards the new version or back to the previous one."""

    action: Action
    machine: int
    is_undo: bool = False


class Facts(Struct, frozen=True, kw_only=True):
    """What the preparation has found on a machine that has the service.

    * `machines`, `nodes`: how many the cluster has.
    * `old_runs_in_new`: the running plugins can run in the new environment; `new_runs_in_old` is the reverse.
    * `old_reads_settings`: the running ConnServer knows all keys of the new cluster.toml.
    * `adds_login`: the new settings need a login handler, which the running plugins may lack.
    * `needs_finish`: the new plugins use a feature of the new ConnServer.
    * `may_keep_environment`: they may need the migrations of a version that only the old environment loads.
    * `raises_level`: the game data has a retired feature level, which the new ConnServer raises for good.
    * `reaches_archive`: with `raises_level`, whether this stopped machine can open the database.
    """

    machines: int = 1
    nodes: int = 1
    is_running: bool = True
    changes_environment: bool = False
    changes_settings: bool = False
    changes_unit: bool = False
    old_runs_in_new: bool = True
    new_runs_in_old: bool = True
    old_reads_settings: bool = True
    adds_login: bool = False
    needs_finish: bool = False
    may_keep_environment: bool = False
    raises_level: bool = False
    reaches_archive: bool = True


def on_each(machines: Sequence[int], *actions: Action, is_undo: bool = False) -> list[Step]:
    """Return the steps that complete one action on all machines before the next begins."""
    return [Step(action, machine, is_undo) for action in actions for machine in machines]


def is_down(facts: Sequence[Facts]) -> bool:
    """Whether too few of these machines run for the game to be served."""
    return 2 * sum(each.is_running for each in facts) <= len(facts)


def needs_stop(facts: Sequence[Facts]) -> bool:
    """Whether a game that is served has no environment in which both versions run."""
    is_live = all(each.old_runs_in_new for each in facts) or all(each.new_runs_in_old for each in facts)
    return not is_live and not is_down(facts)


def decide(facts: Sequence[Facts]) -> list[Step]:
    """Return the steps that update these machines. Raises ClusterError if there are none."""
    # Running machines come first, because the first one performs the steps that concern the whole cluster.
    machines = sorted(range(len(facts)), key=lambda machine: not facts[machine].is_running)
    first = machines[:1]
    with_archive = [each for each in machines if facts[each].reaches_archive] or first
    backup = (
        on_each(with_archive[:1], Action.BACKUP) if any(each.changes_environment for each in facts) else []
    )
    finish = on_each(first, Action.FINISH) if any(each.needs_finish for each in facts) else []
    files = on_each(machines, Action.FILES)
    plugins = on_each(first, Action.PLUGINS)
    web = on_each(first, Action.WEB)  # last, because a new page may need the new plugins
    # The first machine applies the settings to all, so their units must allow them by then.
    settings = on_each([each for each in machines[1:] if facts[each].changes_unit], Action.UNIT)
    settings += on_each(machines, Action.SETTINGS)
    # Settings come first if they can: plugins may need their limits, and not every migration can be undone.
    game = plugins + settings if any(each.adds_login for each in facts) else settings + plugins
    stop = on_each(machines, Action.STOP)
    start = on_each(machines, Action.START) + on_each(first, Action.AWAIT)
    if is_down(facts):
        return stop + backup + files + start + finish + game + web
    if needs_stop(facts):
        if len(facts) < facts[0].machines:
            raise ClusterError(
                f"this update must stop all {facts[0].machines} machines, but only {len(facts)} take part; "
                "name them all, or first replace the missing ones with the version that runs"
            )
        check = on_each(first, Action.CHECK)
        detach = on_each(first, Action.DETACH)
        # Players write until the stop. If the check then fails, the previous version starts again.
        return backup + check + files + detach + stop + check + start + finish + game + web
    # A stopped machine comes first, because no other one can restart without it.
    outdated = [each for each in machines if not facts[each].is_running]
    outdated += [each for each in machines if facts[each].is_running and facts[each].changes_environment]
    if all(each.old_runs_in_new for each in facts):
        return backup + on_each(outdated, Action.RESTART) + finish + files + game + web
    # The running plugins do not load in the new environment, so they are replaced before the restart.
    restart = on_each(outdated, Action.RESTART_IF_LOADABLE)
    if all(each.old_reads_settings and each.is_running for each in facts):
        return backup + files + game + restart + web
    # The settings must wait for the restart: they have new keys, or a machine is stopped.
    return backup + files + plugins + restart + settings + web


def describe(facts: Sequence[Facts]) -> Iterator[str]:
    """Yield a sentence for each step that matters to an operator, with what players notice."""
    pause = "Players wait for a few seconds"
    rolling = "Players reconnect, without a pause"
    is_redundant = facts[0].machines >= 3
    restart = (
        f"Restart {'one machine at a time' if len(facts) > 1 else 'the game'} in the new environment. "
        f"{rolling if is_redundant else pause}, and stay logged in."
    )
    if any(each.may_keep_environment for each in facts):
        restart += (
            " This is skipped if the game data needs migrations that only the running environment loads."
        )
    sentences = {
        Action.BACKUP: "Take a backup.",
        Action.FINISH: "Finish the upgrade of ConnServer, as the plugins require. That cannot be undone.",
        Action.PLUGINS: "Reload, attach or detach plugins, as needed.",
        Action.WEB: "Publish the web files, if there are any.",
        Action.START: "Start the game with the new environment, plugins and settings.",
    } | dict.fromkeys(RESTARTS, restart)
    if needs_stop(facts):
        sentences[Action.STOP] = (
            "STOP the game, because neither version's plugins run with the other's libraries. This is a "
            "pause of about half a minute, plus the time to load the game data."
        )
    elif any(each.changes_settings or each.changes_unit for each in facts):
        is_rolling = is_redundant or (facts[0].nodes >= 3 and not facts[0].changes_unit)
        sentences[Action.SETTINGS] = f"Apply the settings. {rolling if is_rolling else pause}."
    yield from dict.fromkeys(sentences[step.action] for step in decide(facts) if step.action in sentences)
