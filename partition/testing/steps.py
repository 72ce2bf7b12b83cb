"""`Step`: one commit of a `TestWorld`, after which a test can crash the worker.

A step names the callbacks whose changes it holds, so that a failing test says where the crash was.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from connserver.plugin.imports.packages import PluginPackage
from connserver.plugin.providers import Provider, ProviderSettings, use_provider_settings
from connserver.plugin.secrets import use_secrets
from partition.features.dispatcher import Dispatcher
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.handler_context import HandlerContext
from partition.kernel.handlers.invocation import Invocation

WORKER_LOOP = asyncio.AbstractEventLoop()  # type: ignore[abstract]
"""Stands for a worker's event loop, in which `asyncio.run` fails."""


@dataclass(frozen=True, slots=True)
class Step:
    """One commit of one partition `group` in a `TestWorld`.

    * `number`: the position of the commit, counted from 1 across all groups.
    * `causes`: the handlers whose changes the commit contains, in order, such as `"trade.buy"`. If no handler
      ran, it names the operation instead: `"login"`, `"room.send"`, or `"confirmed"` when another group
      acknowledged a call.

    Example:

        ann.call("room.join", room="lobby")
        print([step.name for step in world.steps])
    """

    number: int
    group: int
    causes: tuple[str, ...]

    @property
    def name(self) -> str:
        """The first entry of `causes`."""
        return self.causes[0]

    def __str__(self) -> str:
        return f"step {self.number}, {' and '.join(self.causes)}, of group {self.group}"


@dataclass(slots=True)
class Causes:
    """What has happened in one group since its last commit."""

    callbacks: list[str]
    others: list[str]

    @classmethod
    def none(cls) -> Causes:
        """Return an empty instance."""
        return cls([], [])

    def take(self) -> tuple[str, ...]:
        """The causes of a commit; clears them for the next one."""
        causes = self.callbacks or self.others or ["confirmed"]
        self.callbacks = []
        self.others = []
        return tuple(dict.fromkeys(causes))


class PluginEnvironment:
    """The secrets, imports and fake providers of a world."""

    def __init__(self) -> None:
        self.secrets: dict[str, str] = {}
        self.fakes: list[Provider] = []
        self.packages: dict[int, tuple[PluginPackage, ...]] = {}
        """By group, the imports that its worker runs."""
        self.running: Callable[[], ExitStack] = ExitStack
        """See `Deployment.running`."""

    def check_fakes(self, providers: list[Provider]) -> None:
        """Raise `ValueError` for a misspelt fake, which would let the test contact the real service."""
        for fake in self.fakes:
            names = [provider.name for provider in providers if provider.role == fake.role]
            if names and fake.name not in names:
                raise ValueError(f"the fake {fake.name!r} replaces no {fake.role}; use {' or '.join(names)}")

    @contextmanager
    def active(self, group: int, *, is_job: bool = False) -> Iterator[None]:
        """Give them to a group's plugin code inside the block. One process can have several worlds."""
        for package in self.packages[group]:  # for its threads and child processes
            package.activate()
        secrets = use_secrets(self.secrets.get)
        settings = use_provider_settings(ProviderSettings(fakes=self.fakes))
        actual_loop = asyncio._get_running_loop()
        try:
            asyncio._set_running_loop(None if is_job else WORKER_LOOP)
            with self.running():
                yield
        finally:
            asyncio._set_running_loop(actual_loop)
            use_secrets(secrets)
            use_provider_settings(settings)


class RecordingDispatcher(Dispatcher):
    """A dispatcher that records which callbacks have run, and gives them the environment of their world."""

    def __init__(
        self, causes: Causes, environment: PluginEnvironment, group: int, *positional: Any, **named: Any
    ) -> None:
        self._causes = causes
        self._plugin_environment = environment
        self._group_number = group
        super().__init__(*positional, **named)

    def attempt(self, invocation: Invocation, now: float) -> Outcome:
        """See Dispatcher."""
        with self._plugin_environment.active(self._group_number):
            outcome = super().attempt(invocation, now)
        if (batch := invocation.batch) is not None:
            self._causes.callbacks += (
                step.method.name for step in batch.steps[batch.first + 1 : batch.last + 1]
            )
        return outcome

    def _run(self, invocation: Invocation, context: HandlerContext) -> Outcome:
        self._causes.callbacks.append(invocation.method.name)
        return super()._run(invocation, context)
