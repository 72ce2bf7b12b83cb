"""Connects the modules that a test imports, as in `from plugin.items import Item`, with those of its worlds.

A world imports a plugin by itself, and again after a crash, so its classes are not the test's. Values are
therefore translated on their way to the test, and the test's patches of a module are forwarded to the worlds.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any, Final
from weakref import WeakSet

from connserver.errors import PluginLoadError
from connserver.plugin.imports import hooks
from connserver.plugin.imports.names import plugin_folder
from connserver.plugin.imports.packages import PackageLoader, PluginPackage, import_listeners
from partition.callbacks.manifest import read_manifest
from partition.testing.translation import class_in, translate

_ABSENT: Final = object()
_ORIGINALS: Final = "__unpatched__"
"""The global in which a module keeps the values that patches have replaced."""

_modules: dict[str, ModuleType] = {}
"""The test's modules, by the names that they have in a world."""
_followers: WeakSet[PluginPackage] = WeakSet()


@cache
def install() -> None:
    """Watch the modules of plugins that this process imports, or has imported, in the ordinary way."""
    hooks.install()
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())
    import_listeners.append(_apply_patches)
    for module in list(sys.modules.values()):
        if type(module) is ModuleType and (loader := _loader_for(vars(module).get("__spec__"))):
            loader.watch(module)


def follow_patches(package: PluginPackage) -> None:
    """Apply the test's present and future patches to a world's package."""
    _followers.add(package)
    for module in list(package.modules.values()):
        _apply_patches(package, module)


def imported_class(cls: type) -> type | None:
    """Return the test's counterpart of a world's class, if it has imported one."""
    return class_in(_modules.get(cls.__module__), cls)


def name_in_world(cls: type) -> str:
    """Return the name that the module of a class has in a world."""
    loader = getattr(sys.modules.get(cls.__module__), "__loader__", None)
    return loader.name_in_world if isinstance(loader, _Loader) else cls.__module__


def _apply_patches(package: PluginPackage, module: ModuleType) -> None:
    if package in _followers and (own := _modules.get(getattr(module, "__name__", ""))):
        for name in vars(own).get(_ORIGINALS, ()):
            _forward(own, name, package, module)


def _forward(own: ModuleType, name: str, package: PluginPackage, module: ModuleType) -> None:
    if name in vars(own)[_ORIGINALS]:
        value = vars(own).get(name, _ABSENT)
        _patch(
            module, name, translate(value, lambda cls: class_in(package.modules.get(name_in_world(cls)), cls))
        )
    elif name in vars(module).get(_ORIGINALS, ()):
        _patch(module, name, vars(module)[_ORIGINALS][name])


def _patch(module: ModuleType, name: str, value: object) -> None:
    """Set or delete a global. Restoring its original value ends the patch."""
    variables = vars(module)
    originals = variables.setdefault(_ORIGINALS, {})
    if originals.setdefault(name, variables.get(name, _ABSENT)) is value:
        del originals[name]
    variables[name] = value
    if value is _ABSENT:
        del variables[name]


class _WatchedModule(ModuleType):
    def __setattr__(self, name: str, value: Any) -> None:
        caller = sys._getframe(1).f_globals
        is_import = caller.get("__name__") == "importlib._bootstrap"
        if is_import or name.startswith("__") or isinstance(caller.get("__loader__"), PackageLoader):
            super().__setattr__(name, value)
        else:
            _patch_everywhere(self, name, value)

    def __delattr__(self, name: str) -> None:
        getattr(self, name)
        _patch_everywhere(self, name, _ABSENT)


def _patch_everywhere(own: ModuleType, name: str, value: object) -> None:
    _patch(own, name, value)
    for package in list(_followers):
        if module := package.modules.get(vars(own)["__loader__"].name_in_world):
            _forward(own, name, package, module)


class _OrdinaryPackage(PluginPackage):
    """Resolves absolute imports like a world's package, but leaves the importing to Python.

    Its `name` is the test's, such as `plugin`, or empty if the directory itself is on `sys.path`.
    """

    def own_name(self, name: str) -> str | None:
        return super().own_name(name) if self.name else None

    def import_module(self, name: str) -> ModuleType:
        return hooks.python_import_module(name)


class _Loader(PackageLoader):
    name_in_world = ""

    def exec_module(self, module: ModuleType) -> None:
        self.watch(module)
        super().exec_module(module)

    def watch(self, module: ModuleType) -> None:
        module.__loader__, module.__class__ = self, _WatchedModule
        _modules[self.name_in_world] = module


def _loader_for(spec: ModuleSpec | None) -> _Loader | None:
    if spec is None or type(spec.loader) is not SourceFileLoader:
        return None
    with suppress(PluginLoadError, OSError, ValueError):  # another program's plugin.toml, or a link
        if folder := plugin_folder(Path(spec.loader.path)):
            package = _OrdinaryPackage(read_manifest(folder).name, folder, {})
            path = Path(spec.loader.path).resolve().relative_to(folder).with_suffix("")
            suffix = "".join(f".{part}" for part in path.parts if part != "__init__")
            loader = _Loader(spec.name, spec.loader.path, package)
            loader.name_in_world = package.name + suffix
            package.name = spec.name.removesuffix(suffix) if spec.name.endswith(suffix) else ""
            return loader
    return None


class _Finder:
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path, target)
        if spec is not None:
            spec.loader = _loader_for(spec) or spec.loader
        return spec
