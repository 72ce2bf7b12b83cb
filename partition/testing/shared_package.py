"""`SharedPackage`: an import of a plugin that a test and its worlds can run together.

A plugin that the test has not imported is imported again for each world. Otherwise worlds reuse the test's
modules, so that classes are identical and mocks work, and a `GlobalsJournal` cleans their globals.
"""

from __future__ import annotations

import os
import re
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from importlib.machinery import ModuleSpec
from itertools import count
from pathlib import Path
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from connserver.plugin import Plugin
from connserver.plugin.imports.packages import ModuleProxy, PackageLoader, PluginPackage
from partition.testing.globals_journal import GlobalsJournal

latest: dict[Path, SharedPackage] = {}
"""By directory, the import that the test's own imports mean."""

Inputs = list[tuple[Callable[[], object], object]]
"""What a module has read while it was executed: how to read it again, and its value then.

The first is its source.
"""


class SharedPackage(PluginPackage):
    """`held` names the modules that the test has imported."""

    def __init__(self, *positional: Any, **named: Any) -> None:
        super().__init__(*positional, **named)
        self.held: set[str] = set()
        self.journal = GlobalsJournal()
        self.journal.switch(True)  # until the test holds a module, every change is a world's
        self._inputs: dict[str, Inputs] = {}
        """In the order in which the modules were completed, so each comes after those that it imports."""
        self._unpatched: dict[str, dict[str, object]] = {}
        """The globals of each module right after its execution."""
        self._unrestorable: set[str] = set()
        """The modules with globals that the journal cannot restore."""

    def hold(self, name: str) -> ModuleType:
        """Import a module for the test."""
        if not self.held:
            self.journal.switch(False)
        self.held.add(name)
        return self.import_module(name)

    def adopt(self, name: str, module: ModuleType, path: str) -> None:
        """Take a module that Python has imported under another name."""
        if self.modules.setdefault(name, module) is module:
            loader = PackageLoader(name, path, self)
            spec = ModuleSpec(name, loader, origin=path)
            if "__path__" in vars(module):
                module.__path__ = spec.submodule_search_locations = [str(Path(path).parent)]
            sys.modules[name] = ModuleProxy(name)
            vars(module).update(__name__=name, __loader__=loader, __spec__=spec, __package__=spec.parent)
            with self.executing(module):
                pass  # it has already run, so only record it
            # Its reads of the environment were missed, so any upper-case string counts as a variable.
            self._inputs[name] += [
                (partial(os.getenv, key), os.getenv(key)) for key in _literals(Path(path)) if key.isupper()
            ]

    @contextmanager
    def executing(self, module: ModuleType) -> Iterator[None]:
        """Record a module's inputs, and watch its globals."""
        name = module.__name__
        with self.journal.recording(False), _environment_reads() as inputs:
            yield
            self._inputs[name] = [(read, read()) for read in _readers(module)] + inputs
            self._unpatched[name] = dict(vars(module))
            if not self.journal.watch(module):
                self._unrestorable.add(name)
        for plugin in _plugins_in(module):  # the test may pass it to a world
            plugin.package = plugin.package or self

    def outdated(self) -> set[str]:
        """Return the modules whose files, environment variables or imported functions have changed."""
        # As in any program, a module that both sides import by an absolute name is executed only once.
        common = self.held.intersection(self.aliases.values())
        outdated = set()
        for name, inputs in self._inputs.items():
            if name in common:
                inputs = inputs[:1]  # only its source counts
            if any(read() != old for read, old in inputs):
                outdated.add(name)
        return outdated

    def discard(self) -> None:
        """After a failed load, keep the test's modules, but not a `Plugin` with half of its declarations."""
        if not self.held:
            super().discard()
            return
        for name, inputs in self._inputs.items():
            if _plugins_in(self.modules.get(name)):
                inputs.insert(0, (object, None))  # never equal, so the module counts as outdated

    def reusable(self, outdated: set[str]) -> list[str] | None:
        """Return the modules that a new import takes over, or None if this import can serve as a whole."""
        if not self.held:
            return []
        # Only another execution cleans unrestorable globals, but that must not cost the test its modules.
        unclean = self._unrestorable - self.held
        if unclean:
            kept = self._completed_before(outdated | unclean)
            if self.held.issubset(kept):
                return kept
        return self._completed_before(outdated) if outdated else None

    def _completed_before(self, stale: set[str]) -> list[str]:
        """Return the modules that precede the first stale one. Any later one may have imported it."""
        names = []
        for name in self._inputs:
            # A `Plugin` cannot be kept, because the other modules would declare their handlers twice.
            if name in stale or _plugins_in(self.modules.get(name)):
                break
            names.append(name)
        return names

    def take_over(self, previous: SharedPackage, names: list[str]) -> None:
        """Start with these modules of an earlier import."""
        self.held = set(previous.held)
        self.aliases = dict(previous.aliases)
        for name in previous.held.intersection(previous._unpatched).difference(names):
            previous._warn_of_lost_patches(name)
        self.journal.switch(not self.held)
        self.journal.own_modules |= previous.journal.own_modules
        for name in names:
            module = self.modules[name] = previous.modules[name]
            self._inputs[name] = previous._inputs[name]
            self._unpatched[name] = previous._unpatched[name]
            if isinstance(loader := getattr(module, "__loader__", None), PackageLoader):
                loader.package = self
                for child, value in list(vars(module).items()):
                    is_submodule = isinstance(value, ModuleType) and value.__name__ == f"{name}.{child}"
                    if is_submodule and value.__name__ not in names:
                        delattr(module, child)  # or `from . import child` would find the former one
                self.journal.watch(module)

    def _warn_of_lost_patches(self, name: str) -> None:
        """Warn of each global that the test has replaced in a module that is about to be executed again."""
        for key, value in self._unpatched[name].items():
            if isinstance(value, count):
                continue  # the journal itself replaces a counter to rewind it
            if getattr(self.modules[name], key, None) is not value:
                warnings.warn(
                    f"the patch of {name}.{key} has no effect, because this world imports that module "
                    "again for a changed file, variable or library; patch it after creating the world",
                    stacklevel=1,
                )


def _plugins_in(module: object) -> list[Plugin]:
    return [value for value in getattr(module, "__dict__", {}).values() if isinstance(value, Plugin)]


@contextmanager
def _environment_reads() -> Iterator[Inputs]:
    """Collect the environment variables that the block reads, including those that are not set."""
    inputs: Inputs = []
    cls: Any = os._Environ
    outer = cls.__getitem__

    def read(environment: Any, key: Any) -> Any:
        value = None
        try:
            value = outer(environment, key)
            return value
        finally:
            if key != "PYTEST_CURRENT_TEST":
                inputs.append((partial(environment.get, key), value))

    cls.__getitem__ = read
    try:
        yield inputs
    finally:
        cls.__getitem__ = outer


def _readers(module: ModuleType) -> Iterator[Callable[[], object]]:
    """Yield functions that read a module's source, the files that it names, and its `from` imports."""
    if path := vars(module).get("__file__"):
        file = Path(path)
        yield partial(_source, file)
        literals = _literals(file)
        yield from (partial(_versions, each) for each in file.parent.glob("*") if each.name in literals)
    for value in list(vars(module).values()):
        if type(value).__module__ == "unittest.mock":
            yield object  # never equal: the next world must not inherit this mock
        elif issubclass(type(value), type | FunctionType | BuiltinFunctionType):
            if "<" in value.__qualname__ and re.search(r"\b(test_|conftest)", str(value.__module__)):
                yield object  # likewise a test's local function
            # After `from random import sample`, a patch of `random.sample` needs a new import to apply.
            for name in {str(value.__module__), str(value.__module__).partition(".")[0]}:
                if type(library := sys.modules.get(name)) is ModuleType:
                    yield partial(vars(library).get, value.__name__)


def _literals(file: Path) -> set[str]:
    """Return the quoted words in a source file, which may name files or variables. "a/b" gives "a"."""
    return set(re.findall(r"""["'](\w[\w.-]*)(?=["'/])""", _source(file)))


def _source(file: Path) -> str:
    with suppress(OSError):
        return file.read_text("utf-8", "replace")
    return ""


def _versions(path: Path) -> dict[Path, tuple[int, int]]:
    """Return the modification time and size of a file, or of each file in a directory."""
    files = (each for each in (path, *path.rglob("*")) if each.is_file() and each.suffix != ".pyc")
    return {file: (file.stat().st_mtime_ns, file.stat().st_size) for file in files}
