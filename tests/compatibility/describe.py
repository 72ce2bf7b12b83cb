"""Prints the public surface of the code it runs with, as JSON. Runs with a release's code and with today's.

Standard input: the modules with public names, as a list. Output: `origin`, the file of the `connserver`
package; `names`, what each name is; `commands`, the command line as click describes it.
"""

from __future__ import annotations

import inspect
import json
import re
import sys
from importlib import import_module
from typing import Any, NoReturn

import click

ADDRESS = re.compile(r" at 0x\w+")


def names_of(module: str) -> dict[str, Any]:
    """Describe each public name and class member, with its parameters and base classes."""
    descriptions = {}
    for public in import_module(module).__all__:
        value = getattr(import_module(module), public)
        descriptions[public] = describe_value(value)
        for member in members(value) if isinstance(value, type) else ():
            descriptions[f"{public}.{member}"] = describe_value(getattr(value, member, None))
    return descriptions


def members(cls: type) -> set[str]:
    """Return the public members that this project's own classes define."""
    own = [base for base in cls.__mro__ if base.__module__.split(".")[0] in ("connserver", "partition")]
    names = {name for base in own for name in [*inspect.get_annotations(base), *vars(base)]}
    return {name for name in names if not name.startswith("_")}


def describe_value(value: Any) -> dict[str, Any]:
    """Describe the properties of a value that programs can rely on."""
    bases = [base.__name__ for base in value.__mro__] if isinstance(value, type) else []
    return {"parameters": parameters(value), "bases": bases}


def parameters(value: Any) -> list[list[Any]] | None:
    """Name, kind and default (None: required) of each parameter; None if the value cannot be called."""
    if not callable(value):
        return None
    try:
        signature = inspect.signature(value)
    except TypeError, ValueError:
        return None
    return [
        [
            parameter.name,
            parameter.kind.name,
            None if parameter.default is parameter.empty else ADDRESS.sub("", str(parameter.default)) or '""',
        ]
        for parameter in signature.parameters.values()
    ]


def print_surface(command: click.Command, *_: Any, **__: Any) -> NoReturn:
    """Replace the command line's `main`, so that only the name `connserver.cli:main` has to be stable."""
    import connserver

    names = {module: names_of(module) for module in json.load(sys.stdin)}
    commands = click.Context(command).to_info_dict()["command"]
    print(json.dumps({"origin": connserver.__file__, "names": names, "commands": commands}, default=str))
    sys.exit()


if __name__ == "__main__":
    click.Group.main = print_surface  # type: ignore[method-assign, assignment]
    import_module("connserver.cli").main()
