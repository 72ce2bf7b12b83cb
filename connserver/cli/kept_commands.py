"""Lets the log of operators have the commands that change a cluster, like what they do in the console."""

from __future__ import annotations

import contextlib
import functools
import json
from collections.abc import Callable, Iterable
from typing import Any, Final

import click
from click.core import ParameterSource

from connserver.admin.roles import login_name
from connserver.cli.find import load
from connserver.errors import ConnServerError

ROLE: Final = "operator"
HOW: Final = frozenset({"as_json", "yes", "only_print", "detach"})
"""Parameters that say how a command does its work, and not what."""
NOTHING: Final = "nothing was done"


def keep(command: click.Command, name: str, parts: Iterable[str]) -> None:
    """Keep each use of a command, or of these subcommands. It can be called again."""
    if isinstance(command, click.Group):
        for part in parts:
            keep(command.commands[part], f"{name}.{part}", ())
    elif command.callback is not None and not hasattr(command.callback, "__kept__"):
        command.callback = _kept(command.callback, name)


def _kept(function: Callable[..., Any], name: str) -> Callable[..., Any]:
    @functools.wraps(function)
    def run(*arguments: Any, **given: Any) -> Any:
        error = "it did not end"
        try:
            result = function(*arguments, **given)
            error = ""
            return result
        except (click.Abort, click.UsageError):
            error = NOTHING
            raise
        except Exception as failure:
            error = str(failure)
            raise
        finally:
            context = click.get_current_context()
            if error != NOTHING and not context.params.get("only_print"):
                _add(context, name, error)

    run.__kept__ = True  # type: ignore[attr-defined]
    return run


def _add(context: click.Context, name: str, error: str) -> None:
    from connserver.admin.operator_log import OperatorLog
    from connserver.config import Locations

    with contextlib.suppress(ConnServerError, OSError):  # the command has said what is wrong
        config = load(context)
        locations = Locations(config)
        if locations.log_dir.is_dir():
            log = OperatorLog(locations.log_file("operators"), config.host_nodes[0].name)
            log.add(login_name() or ROLE, ROLE, name, _given(context), error)


def _given(context: click.Context) -> dict[str, Any]:
    """What the operator has typed. The log keeps only the names of an object's fields."""
    given = dict[str, Any]()
    for name, value in context.params.items():
        if name in HOW or context.get_parameter_source(name) is ParameterSource.DEFAULT:
            continue
        if name == "fields":
            with contextlib.suppress(ValueError):
                given[name] = json.loads(value)
        else:
            given[name] = [*map(str, value)] if isinstance(value, tuple) else str(value)
    return given
