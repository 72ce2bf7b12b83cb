"""Routes the imports of a plugin's code to its own `PluginPackage`. Other imports are passed on.

A finder alone cannot do that, because Python consults `sys.modules` first, and does not tell a finder who
imports.
"""

from __future__ import annotations

import builtins
import importlib
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import resolve_name
from types import FrameType, ModuleType
from typing import Any, Final

from connserver.plugin.imports.names import ROOT
from connserver.plugin.imports.packages import ModuleProxy, PackageLoader, PluginPackage, package_for

PREFIX: Final = f"{ROOT}."
INTERMEDIARIES: Final = ("importlib", "functools", "pkgutil")
"""The modules that import a name for their caller, as `importlib.resources.files("plugin.data")` does."""

_python_import = builtins.__import__
_python_import_module = importlib.import_module
_python_reload = importlib.reload
_aliases: dict[str, set[str]] = {}
"""The names such as `rules.moves` that plugins' imports have added to `sys.modules`, by their first part."""


@cache
def install() -> None:
    """Install the hooks in this process."""
    global _python_import
    _python_import = builtins.__import__  # a debugger may have wrapped it meanwhile
    builtins.__import__ = _import
    importlib.import_module = _import_module
    importlib.reload = _reload
    sys.meta_path.insert(0, _Finder())
    root = sys.modules.setdefault(ROOT, ModuleType(ROOT))
    vars(root).update(__path__=[], __getattr__=_root_attribute)


def _root_attribute(name: str) -> ModuleType:
    if (package := package_for(PREFIX + name)) is None:
        raise AttributeError(f"no plugin named {name!r} is loaded")
    return package.import_module(package.name)


def _resolve(name: str, loader: object) -> tuple[PluginPackage, str] | None:
    """Return the package and the full name of a plugin's module. `loader` is that of the importing module."""
    if isinstance(loader, PackageLoader) and (own := loader.package.own_name(name)):
        return loader.package, own
    for alias in _aliases.pop(name.partition(".")[0], ()):  # other code must find what it would without them
        if isinstance(sys.modules.get(alias), ModuleProxy):
            del sys.modules[alias]
    package = package_for(name) if name.startswith(PREFIX) else None
    return None if package is None else (package, name)


def _import_as(name: str, package: PluginPackage, full_name: str) -> ModuleType:
    """Import a module, and enter it in `sys.modules` by the name that was used, as Python does."""
    __tracebackhide__ = True
    module = package.import_module(full_name)
    if name != full_name:
        package.aliases[name] = full_name
        _aliases.setdefault(name.partition(".")[0], set()).add(name)
    sys.modules.setdefault(name, ModuleProxy(name))
    return module


def _import(
    name: str,
    globals: Mapping[str, Any] | None = None,
    locals: Mapping[str, object] | None = None,
    fromlist: Sequence[str] | None = (),
    level: int = 0,
) -> ModuleType:
    __tracebackhide__ = True  # for pytest
    caller = globals if isinstance(globals, dict) else sys._getframe(1).f_globals
    loader = caller.get("__loader__")
    if not level:
        resolved = _resolve(name, loader)
    elif isinstance(loader, PackageLoader):
        resolved = _resolve(resolve_name("." * level + name, caller["__package__"]), loader)
    else:
        resolved = None  # a relative import outside plugins
    if resolved is None:
        return _python_import(name, globals, locals, fromlist or (), level)
    package, full_name = resolved
    module = _import_as(full_name if level else name, package, full_name)
    if fromlist:
        _import_children(package, module, fromlist)
        return module
    return _top_of(name, package, full_name)


def _import_children(package: PluginPackage, parent: ModuleType, names: Sequence[str]) -> None:
    """Import the submodules among the names of `from parent import names`."""
    if not hasattr(parent, "__path__"):
        return
    if "*" in names:
        names = getattr(parent, "__all__", ())
    for name in names:
        if not hasattr(parent, name):
            child = f"{parent.__name__}.{name}"
            try:
                setattr(parent, name, package.import_module(child))
            except ModuleNotFoundError as error:
                # Left to itself, Python would fall back to `sys.modules`, where another version may have it.
                if error.name == child:
                    raise ImportError(f"cannot import name {name!r} from {parent.__name__!r}") from None
                raise


def _top_of(name: str, package: PluginPackage, full_name: str) -> ModuleType:
    """Return the module that `import name` binds."""
    top, *rest = name.split(".")
    if name == full_name:
        return sys.modules[top]
    top_name = full_name.rsplit(".", len(rest))[0]
    if top_name.startswith(package.name):
        return package.import_module(top_name)
    parent = ModuleType(top)  # the `plugins` of `plugins.NAME`
    setattr(parent, rest[0], package.import_module(package.name))
    return parent


def _import_module(name: str, package: str | None = None) -> ModuleType:
    __tracebackhide__ = True
    frame: FrameType = sys._getframe(1)
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith(INTERMEDIARIES):
        frame = frame.f_back
    if name.startswith(".") and not package:
        return _python_import_module(name)  # raises the usual error
    name = resolve_name(name, package)
    resolved = _resolve(name, frame.f_globals.get("__loader__"))
    return _python_import_module(name) if resolved is None else _import_as(name, *resolved)


def _reload(module: ModuleType) -> ModuleType:
    if not isinstance(loader := getattr(module, "__loader__", None), PackageLoader):
        return _python_reload(module)
    loader.package.code.pop(loader.path, None)
    with loader.package.executing(target := loader.package.modules[loader.name]):
        loader.exec_module(target)
    return module


class _Finder(Loader):
    """Serves imports that bypass the other hooks, such as the first one in a child of `multiprocessing`."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        package = package_for(name) if name.startswith(PREFIX) else None
        return ModuleSpec(name, self, loader_state=package) if package and package.has_module(name) else None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        module.__spec__.loader_state.import_module(module.__name__)
        sys.modules[module.__name__] = ModuleProxy(module.__name__)
