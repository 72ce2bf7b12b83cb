"""Adds the client's modules to its wheel and source distribution; hatchling runs this file."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

MODULES = (
    "__init__.py", "client", "client_constants.py", "errors.py", "limits.py", "model.py", "protocol",
    "protocol.json", "py.typed",
)  # fmt: skip
"""The part of the `connserver` package that the client imports, besides most of `util`."""
SUFFIXES = (".py", ".js", ".ts", ".html", ".json", ".typed")
"""A clone can hold other files, such as secrets."""
SERVER_UTILITIES = ("accounts.py", "extras.py", "files.py")
"""These import `connserver.system`."""


class ClientModules(BuildHookInterface[Any]):
    """Takes the modules from the repository, or from the source distribution that is being built."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Add the modules and the licence to the files that are packed."""
        here = Path(self.root)
        source = here if (here / "connserver").is_dir() else here.parents[1]
        listed = [source / "connserver" / name for name in MODULES]
        paths = [path for each in listed for path in (each, *each.rglob("*")) if path.suffix in SUFFIXES]
        files = {path: path.relative_to(source).as_posix() for path in paths}
        for path in (source / "connserver/util").glob("*.py"):
            if path.name not in SERVER_UTILITIES:
                files[path] = f"connserver/util/{path.name}"
        files[source / "LICENSE"] = "LICENSE" if self.target_name == "sdist" else "connserver/client/LICENSE"
        build_data["force_include"].update({str(path): target for path, target in files.items()})
