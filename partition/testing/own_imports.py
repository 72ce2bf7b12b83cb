"""Gives a test that imports a plugin, as in `from plugin.items import Item`, the modules of its worlds.

A world imports a plugin under a name of its own. An ordinary import by the test would execute the files a
second time, so its classes would differ from the world's and its patches would have no effect. Instead:

1. `_Finder` gives each module in a plugin's directory a `_Loader`.
2. The loader imports the module into the directory's `SharedPackage`, under its name in a world.
3. `sys.modules` gets a `_TestModule` under the test's name, which forwards to the latest such import.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

from connserver.config.plugin_manifest import read_manifest
from connserver.errors import PluginLoadError
from connserver.plugin.imports import hooks
from connserver.plugin.imports.names import StandIn, plugin_folder
from partition.testing.shared_package import SharedPackage, latest
from partition.testing.translation import class_in

_modules: dict[str, ModuleType] = {}
"""The modules from which the test has taken its classes, by the names that they have in a world."""


@cache
def install() -> None:
    """Take over the modules of plugins that this process imports, or has imported, in the ordinary way."""
    hooks.install()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())
    imported = []
    for module in list(sys.modules.values()):
        spec: Any = vars(module).get("__spec__") if type(module) is ModuleType else None
        if module is sys.modules["__main__"]:
            continue
        if loader := _loader_for(spec):
            loader.package().journal.own_modules.add(spec.name)
            loader.package().adopt(loader.name_in_world, module, loader.path)
            imported.append((spec, loader))
    # All are adopted first, because `hold` would execute a module again that the package does not have yet.
    for spec, loader in imported:
        spec.loader = loader
        loader.hold()
        sys.modules[spec.name] = _TestModule(spec)


def imported_class(cls: type) -> type | None:
    """Return the test's counterpart of a class, which differs if a world runs another version."""
    return class_in(_modules.get(cls.__module__), cls)


def name_in_world(cls: type) -> str:
    """Return the name that the module of a class has in a world."""
    module = sys.modules.get(cls.__module__)
    return _target(module).__name__ if isinstance(module, _TestModule) else cls.__module__


class _Loader(SourceFileLoader):
    """Loads the module that the test calls `name` from the plugin in `folder`."""

    def __init__(self, name: str, path: Path, folder: Path) -> None:
        super().__init__(name, str(path))
        self._folder = folder
        self._plugin_name = read_manifest(folder).name
        parts = path.resolve().relative_to(folder).with_suffix("").parts
        self.name_in_world = ".".join([hooks.PREFIX + self._plugin_name, *parts]).removesuffix(".__init__")

    def package(self) -> SharedPackage:
        if self._folder not in latest:
            latest[self._folder] = SharedPackage(self._plugin_name, self._folder, {})
        return latest[self._folder]

    def hold(self) -> None:
        """Import the plugin's `__init__.py` and then this module, and mark both as the test's."""
        package = self.package()
        package.activate()
        package.hold(package.name)
        self._module = package.hold(self.name_in_world)
        for name, module in package.modules.items():
            _modules.setdefault(name, module)

    def module(self) -> ModuleType:
        """Return the module of the latest import, or the one that was held if that import lacks it."""
        return self.package().modules.get(self.name_in_world, self._module)

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        self.hold()
        if isinstance(module, _TestModule):  # the test has called `importlib.reload`
            importlib.reload(self.module())
        elif sys.modules.get(self.name) is module:  # an import, which returns what `sys.modules` has
            sys.modules[self.name] = _TestModule(module.__spec__)
        else:  # the test has made the module with `module_from_spec`, so it cannot be replaced
            vars(module).update(vars(self.module()))


class _TestModule(StandIn):
    """Stands for a module of the latest import, under the test's name for it."""

    def __init__(self, spec: ModuleSpec) -> None:
        super().__init__(spec.name)
        super().__setattr__("__spec__", spec)

    def __getattribute__(self, name: str) -> Any:
        spec = super().__getattribute__("__spec__")
        if name == "__spec__":
            return spec
        if name == "__name__":  # from which Python derives the names of submodules
            return spec.name
        value = getattr(spec.loader.module(), name)
        if isinstance(value, ModuleType) and value.__name__ == f"{spec.loader.name_in_world}.{name}":
            # A submodule needs a stand-in too, or the test would keep that of an earlier import.
            return importlib.import_module(f"{spec.name}.{name}")
        if isinstance(value, type) and value.__module__ == spec.loader.name_in_world:
            _modules[value.__module__] = spec.loader.module()  # for `imported_class`
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        # `importlib.reload` sets `__spec__`, `__name__` and so on. The world's module must keep its own.
        if name == "__spec__" or sys._getframe(1).f_code.co_name == "_init_module_attrs":
            return
        if isinstance(value, _TestModule):
            value = _target(value)
        setattr(_target(self), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(_target(self), name)


def _target(module: Any) -> Any:
    """Return the module for which a `_TestModule` stands."""
    return module.__spec__.loader.module()


def _loader_for(spec: ModuleSpec | None) -> _Loader | None:
    """Return a loader if the module is in a plugin's directory and is not imported by a world's name."""
    if spec is None or spec.name.startswith(hooks.PREFIX):
        return None
    with suppress(PluginLoadError, OSError, ValueError, KeyError):  # another program's plugin.toml, or a link
        if type(spec.loader) is SourceFileLoader:
            path = Path(spec.loader.path)
        elif spec.origin is None and spec.submodule_search_locations:  # a directory without `__init__.py`
            path = Path(next(iter(spec.submodule_search_locations)), "__init__.py")
        else:
            return None
        if folder := plugin_folder(path):
            return _Loader(spec.name, path, folder)
    return None


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None:
            spec.loader = _loader_for(spec) or spec.loader
        return spec
