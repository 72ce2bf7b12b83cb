"""`PluginPackage`: one import of a plugin's directory, with its own modules and globals.

Libraries such as pickle and pydantic look modules up in `sys.modules`. There they find a `ModuleProxy`, which
stands for the module of the version that is asking; see `package_for`.
"""

from __future__ import annotations

import linecache
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import CodeType, FrameType, ModuleType
from typing import Any
from weakref import WeakSet

from connserver.plugin.imports.names import ROOT, StandIn, own_prefix

_active: dict[str, PluginPackage] = {}
"""The version of each plugin that `activate` has chosen, by the full name of its package."""
_packages: WeakSet[PluginPackage] = WeakSet()
"""All versions that have not been discarded."""
_preferred: ContextVar[tuple[PluginPackage, ...]] = ContextVar("preferred packages", default=())

source_locators: list[Callable[[PluginPackage], Path]] = []
"""For a debugger: returns the directory under whose name a package's files are compiled."""


class PluginPackage:
    """The plugin `plugin_name` in `folder`. `modules` holds what it has imported so far, by full name."""

    def __init__(self, plugin_name: str, folder: Path, code: dict[str, CodeType]) -> None:
        self.plugin_name = plugin_name
        self.folder = folder
        self.code = code
        """A cache of compiled files, by path."""
        self.name = f"{ROOT}.{plugin_name}"
        self.modules: dict[str, ModuleType] = {}
        self.aliases: dict[str, str] = {}
        """The full names of the modules that it has imported by another name, such as `rules`."""
        self._locks: dict[str, threading.RLock] = {}
        """A lock for each module whose import was attempted. `discard` relies on it for their names."""
        self._prefixes: dict[str, tuple[str, str] | None] = {}
        """A cache of `own_prefix`, by the imported name. None stands for a library."""
        _packages.add(self)

    def own_name(self, name: str) -> str | None:
        """Return the full name of the module that an absolute import means, or None if it is a library."""
        if f"{name}.".startswith(f"{self.name}."):
            return name
        # A name that was taken for a library is examined again until one has been imported, because the
        # plugin may have added a directory to `sys.path` since.
        is_imported = not isinstance(sys.modules.get(name), StandIn | None)
        if name not in self._prefixes or (self._prefixes[name] is None and not is_imported):
            self._prefixes[name] = own_prefix(name, self.folder, self.plugin_name)
        prefix = self._prefixes[name]
        if prefix is None:
            return None
        written, replacement = prefix
        return f"{self.name}{replacement}{name.removeprefix(written)}"

    def import_module(self, name: str) -> ModuleType:
        """Return a module by its full name, after importing it and its parents if necessary."""
        if name != self.name and name not in self.modules:
            self.import_module(name.rpartition(".")[0])
        # A handler and a job's thread may import it at once, and neither may see it half executed.
        with self._locks.setdefault(name, threading.RLock()):
            if name not in self.modules:
                self._execute(self._find(name))
            return self.modules[name]

    def has_module(self, name: str) -> bool:
        """Whether a module exists. Its parent must be imported."""
        try:
            self._find(name)
        except ModuleNotFoundError:
            return False
        return True

    def _find(self, name: str) -> ModuleSpec:
        spec: ModuleSpec | None
        if name != self.name:
            path = getattr(self.modules.get(name.rpartition(".")[0]), "__path__", ())
            with preferring([self]):  # a namespace package looks its parent up
                spec = PathFinder.find_spec(name, path)
                if spec is not None and spec.loader is None:
                    return self._without_init(name, Path(next(iter(spec.submodule_search_locations or ()))))
        elif (self.folder / "__init__.py").is_file():
            spec = spec_from_file_location(name, self.folder / "__init__.py")
        else:
            return self._without_init(name, self.folder)
        if spec is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        if isinstance(spec.loader, SourceFileLoader):
            spec.loader = PackageLoader(name, spec.loader.path, self)
        return spec

    def _without_init(self, name: str, folder: Path) -> ModuleSpec:
        spec = ModuleSpec(name, _EmptyLoader(name, str(folder / "__init__.py"), self))
        spec.submodule_search_locations = [str(folder)]
        return spec

    def _execute(self, spec: ModuleSpec) -> None:
        assert spec.loader is not None
        module = module_from_spec(spec)
        proxy = sys.modules[spec.name] = ModuleProxy(spec.name)
        parent, _, child = spec.name.rpartition(".")
        siblings = vars(self.modules[parent]) if parent in self.modules else {}
        try:
            self.modules[spec.name] = module
            siblings.setdefault(child, module)  # for a circular `from . import child`
            with self.executing(module):
                spec.loader.exec_module(module)
        except BaseException:  # also a handler's timeout, after which the next call imports it again
            self.modules.pop(spec.name, None)
            if siblings.get(child) is module:
                del siblings[child]
            raise
        if not isinstance(replacement := sys.modules.get(spec.name, proxy), ModuleProxy):
            self.modules[spec.name], sys.modules[spec.name] = replacement, proxy  # it has replaced itself
        siblings[child] = self.modules[spec.name]

    @contextmanager
    def executing(self, module: ModuleType) -> Iterator[None]:
        """Surrounds the execution of each module, for `TestWorld`."""
        yield

    def activate(self) -> None:
        """Make this the version that other code finds by name, including child processes."""
        if _active.get(self.name) is not self:
            _active[self.name] = self
            marker = _path_marker(self.name)
            others = [entry for entry in sys.path if not str(entry).endswith(marker)]
            sys.path[:] = [*others, f"{self.folder}{marker}"]

    def discard(self) -> None:
        """Remove what this import has added to `sys`. Code that still runs keeps its modules."""
        _packages.discard(self)
        if _active.get(self.name) is self:
            del _active[self.name]
        others = list(_packages)
        for name in list(self._locks):
            if not any(name in other.modules for other in others):
                sys.modules.pop(name, None)
        for name in set(self.aliases).difference(*(other.aliases for other in others)):
            if isinstance(sys.modules.get(name), ModuleProxy):
                del sys.modules[name]

    def forget_folder(self) -> None:
        """Remove the directory from the search path and its caches, because it is about to be deleted."""
        sys.path[:] = [entry for entry in sys.path if not Path(entry).is_relative_to(self.folder)]
        for cache in (sys.path_importer_cache, linecache.cache):
            for entry in list(cache):
                if Path(entry).is_relative_to(self.folder):
                    cache.pop(entry, None)


def _path_marker(name: str) -> str:
    """The suffix of an entry of `sys.path` that locates a plugin. `multiprocessing` passes that list on."""
    return f"{os.sep}<{name}>"


class PackageLoader(SourceFileLoader):
    """Loads a source file of `package`. As a module's `__loader__`, it says whose code that is."""

    def __init__(self, fullname: str, path: str, package: PluginPackage) -> None:
        super().__init__(fullname, path)
        self.package = package

    def get_code(self, fullname: str) -> CodeType:
        """Compile the source. Cached bytecode would be outdated if a file is saved twice within a second."""
        if self.path in self.package.code:
            return self.package.code[self.path]
        file = Path(self.path)
        if source_locators and file.is_relative_to(self.package.folder):
            file = source_locators[-1](self.package) / file.relative_to(self.package.folder)
        code = self.package.code[self.path] = self.source_to_code(self.get_data(self.path), str(file))
        return code


class _EmptyLoader(PackageLoader):
    """Gives a directory without `__init__.py` the resources of a regular package."""

    def exec_module(self, module: ModuleType) -> None:
        pass


@contextmanager
def preferring(packages: Iterable[PluginPackage | None]) -> Iterator[None]:
    """Let this thread find these versions by name, while the server inspects their classes."""
    token = _preferred.set((*filter(None, packages), *_preferred.get()))
    try:
        yield
    finally:
        _preferred.reset(token)


def package_for(module_name: str) -> PluginPackage | None:
    """Return the version of a plugin that the full name of a module means here and now.

    That is the preferred one, else the one whose code is nearest on the stack, else the active one.
    """
    name = ".".join(module_name.split(".", 2)[:2])
    for package in _preferred.get():
        if package.name == name:
            return package
    return next((package for package in _callers() if package.name == name), _active.get(name))


def _callers() -> Iterator[PluginPackage]:
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        if isinstance(loader := frame.f_globals.get("__loader__"), PackageLoader):
            yield loader.package
        frame = frame.f_back


def adopt_from_parent() -> None:
    """In a child of `multiprocessing`, make the plugins of its parent importable."""
    for entry in map(Path, list(sys.path)):
        name = entry.name[1:-1]  # without the angle brackets of `_path_marker`
        if entry.name.startswith(f"<{ROOT}.") and name not in _active:
            PluginPackage(name.removeprefix(f"{ROOT}."), entry.parent, {}).activate()


class ModuleProxy(StandIn):
    """An entry of `sys.modules`. It is empty for a version that has not imported the module."""

    def __getattribute__(self, name: str) -> Any:
        return getattr(_target(self), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(_target(self), name, _target(value) if isinstance(value, ModuleProxy) else value)

    def __delattr__(self, name: str) -> None:
        delattr(_target(self), name)


def _target(proxy: ModuleProxy) -> ModuleType:
    """Return the module that a proxy stands for in the calling code, or an empty one."""
    name: str = ModuleType.__getattribute__(proxy, "__name__")
    if not name.startswith(f"{ROOT}."):  # an alias, such as `rules`
        for each in (*_callers(), *_active.values()):
            if (full_name := each.aliases.get(name, "")) in each.modules:
                return each.modules[full_name]
        return module_from_spec(ModuleSpec(name, None))
    package = package_for(name)
    module = None if package is None else package.modules.get(name)
    return ModuleType(name) if module is None else module
