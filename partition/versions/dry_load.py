"""Tests in a separate process whether plugins load together and can read the stored objects.

Loading a plugin runs its code, which may crash, hang or exhaust memory, so a worker loads a new version only
after this dry run. The process reads one MessagePack map from standard input. The last line of its standard
output is JSON: "error" has the reason or "", and the other keys are the fields of `DryRunResult`.
"""

from __future__ import annotations

import errno
import importlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import msgpack
from msgspec import Struct, convert, to_builtins
from msgspec.structs import asdict

from connserver import system
from connserver.cluster.feature_levels import FeatureLevel
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import PLUGIN_CHECK_MEMORY_BYTES, PLUGIN_CHECK_S, PROCESS_START_S
from connserver.plugin.impacts import Impact
from connserver.plugin.invisible_fields import InvisibleField
from connserver.plugin.registry import Plugin
from connserver.plugin.reset_fields import ResetField
from connserver.plugin.source_lines import plugin_warnings
from connserver.runtime.memory_needs import spare_for_plugins
from partition.callbacks.assembly import assemble
from partition.callbacks.kept_speeds import speed_warnings
from partition.callbacks.live_data import LiveSample
from partition.callbacks.loader import load_plugin, packages_of
from partition.callbacks.plugin_table import PluginTable
from partition.callbacks.stored_data import Declared, StoredData, examine, find_dropped, find_resets
from partition.versions.impact.arguments import Argument, accepts
from partition.versions.impact.outline import Outline, outline_of
from partition.versions.staging import StagedPlugin, with_source_paths

START_TIMEOUT_S = PROCESS_START_S * system.IMPORT_TIME_FACTOR
LOAD_TIMEOUT_S = PLUGIN_CHECK_S * system.IMPORT_TIME_FACTOR

MAX_STDERR_CHARS = 600
"""How much of a crashed process's standard error a message quotes."""
MEMORY_ERRORS = re.compile(
    r"memory|alloc|failed to map|new thread|SIGSEGV|access violation|SystemError", re.IGNORECASE
)
"""The ways in which Python, the dynamic linker and C libraries fail when an allocation is refused."""


class DryRunResult(Struct, frozen=True):
    """What the plugins would do to the group's data.

    `invisible` lists the stored fields that they do not declare, and `resets` the fields that would lose
    their values. `dropped` has the fields that their migrations remove. `new_features` says, by
    plugin, what it does that earlier releases cannot, and `levels` which feature level that needs.
    """

    invisible: tuple[InvisibleField, ...]
    outline: Outline
    dropped: list[Impact]
    accepted: list[bool]
    """For each of the `arguments` of `dry_load`."""
    resets: tuple[ResetField, ...]
    warnings: tuple[str, ...] = ()
    new_features: dict[str, str] = {}
    levels: dict[str, int] = {}
    needs_newer: tuple[str, ...] = ()
    """The plugins that use a down migration of a version that was rolled back."""
    differences: dict[str, list[str]] = {}
    """The `Conversions.differences` of each plugin that is not a legacy version."""


class MemoryBudget(Struct, frozen=True):
    """The bytes that a worker can `spare`. The `libraries` and plugin `folders` that it has cost nothing."""

    spare: int
    libraries: list[str]
    folders: list[str]


def dry_load(
    copies: Sequence[tuple[StagedPlugin, StagedPlugin | None]],
    stored: StoredData,
    *,
    needs_login: bool = False,
    running: Sequence[str] = (),
    legacy: Sequence[str] = (),
    budget: MemoryBudget | None = None,
    arguments: Sequence[Argument] = (),
) -> DryRunResult:
    """Load these plugins, each with its `newer` version, in a separate process.

    Raises PluginLoadError if they cannot be used. Blocks for at most START_TIMEOUT_S plus LOAD_TIMEOUT_S.
    `running` and `legacy` are passed to `assemble`. `budget` is None if the worker has no memory limit.
    """
    request = {
        "plugins": [str(copy.manifest.folder) for copy, _ in copies],
        "newer": [str(newer.manifest.folder) for _, newer in copies if newer is not None],
        "images": [_row(image) for image in stored.images],
        "live": [[_row(sample.image), sample.schema, sample.values] for sample in stored.live],
        "counts": {kind: dict(counts) for kind, counts in stored.counts.items()},
        "declared": [asdict(kind) for kind in stored.declared],
        "fixed": stored.fixed,
        "speeds": stored.speeds,
        "arguments": arguments,
        "now": stored.now,
        "key_scopes": stored.key_scopes,
        "needs_login": needs_login,
        "running": list(running),
        "legacy": list(legacy),
        "budget": budget and asdict(budget),
    }
    try:
        process = _run_process(msgpack.packb(request))
    except subprocess.TimeoutExpired:
        raise PluginLoadError(
            f"the plugin was not loaded within {LOAD_TIMEOUT_S:g} s; do less work when it is imported"
        ) from None
    except OSError as error:
        raise PluginLoadError(
            f"the plugin could not be validated, because no process could be started: {error.strerror}"
        ) from None
    result = _read_result(process)
    if result["error"]:
        reason = with_source_paths(result["error"], copies)
        if budget is not None and MEMORY_ERRORS.search(reason):
            reason += f"; {spare_for_plugins(budget.spare)}"
        raise PluginLoadError(reason)
    return DryRunResult(
        tuple(map(InvisibleField.of, result.get("invisible", []))),
        convert(result.get("outline", {}), Outline, str_keys=True),
        convert(result.get("dropped", []), list[Impact]),
        result.get("accepted", []),
        tuple(ResetField(**row) for row in result.get("resets", [])),
        tuple(with_source_paths(text, copies) for text in result.get("warnings", [])),
        result.get("new_features", {}),
        result.get("levels", {}),
        needs_newer=tuple(result.get("needs_newer", [plugin.manifest.name for plugin, _ in copies])),
        differences=result.get("differences", {}),
    )


def _run_process(request: bytes) -> subprocess.CompletedProcess[bytes]:
    """Run the check. Its time limit begins once the interpreter has started, which no plugin can speed up."""
    command, pipe = [sys.executable, "-P", "-m", "partition.versions.dry_load"], subprocess.PIPE
    with system.start_process(command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        assert process.stdout is not None
        try:
            if not system.wait_for_output(process.stdout.fileno(), START_TIMEOUT_S):
                raise TimeoutError(errno.ETIMEDOUT, f"Python did not start within {START_TIMEOUT_S} s")
            output = process.communicate(request, LOAD_TIMEOUT_S)
        except BaseException:
            system.kill_process_group(process.pid)
            raise
    return subprocess.CompletedProcess(command, process.returncode, *output)


def _row(image: Image) -> list[Any]:
    return [image.oid, image.kind, image.schema, image.data]


def _read_result(process: subprocess.CompletedProcess[bytes]) -> dict[str, Any]:
    lines = process.stdout.decode("utf-8", "replace").splitlines()
    try:
        reply = json.loads(lines[-1]) if process.returncode == 0 and lines else None
    except ValueError:
        reply = None
    if isinstance(reply, dict) and isinstance(reply.get("error"), str):
        return reply
    stderr = process.stderr.decode("utf-8", "replace").strip()[-MAX_STDERR_CHARS:]
    output = f"; its last output: {stderr}" if stderr else ""
    exit_reason = system.describe_exit(process.returncode)
    return {"error": f"the plugin terminated the process in which it was loaded: {exit_reason}{output}"}


# --- in the separate process ------------------------------------------------------------------------------


def _load(request: dict[str, Any]) -> tuple[PluginTable, list[Plugin]]:
    """Import what the worker already has, and then the rest within the memory that it can spare."""
    load = cache(lambda folder: load_plugin(Path(folder)))
    spare = PLUGIN_CHECK_MEMORY_BYTES
    if request["budget"] is not None:
        budget = MemoryBudget(**request["budget"])
        for folder in request["plugins"] + request["newer"]:
            if folder in budget.folders:
                load(folder)
        for name in budget.libraries:
            with suppress(Exception):  # if the new version needs it, its own import reports the error
                importlib.import_module(name)
        spare = min(spare, budget.spare)
    used = system.used_memory()
    ceiling = used + PLUGIN_CHECK_MEMORY_BYTES
    system.set_memory_limit(used + spare)
    try:
        plugins, newer = ([load(folder) for folder in request[key]] for key in ("plugins", "newer"))
        for package in packages_of(plugins):
            package.activate()  # instead of the newer versions
        return assemble(plugins, newer, request["running"], legacy=request.get("legacy", ())), newer
    finally:
        system.set_memory_limit(ceiling)  # the worker does not decode the samples


def _migrates_for(newer: Plugin, table: PluginTable) -> bool:
    """Whether the table needs a rolled-back version to read the objects that it has written."""
    kinds = table.kinds.by_name.values()
    used = {step for kind in kinds for to, step in kind.down.items() if to >= kind.schema}
    return any(migration.function in used for migration in newer.migrations)


def check(request: dict[str, Any]) -> dict[str, Any]:
    """Load the plugins and read the samples; returns the result for `dry_load`."""
    try:
        with plugin_warnings() as warnings:
            table, newer = _load(request)
        if request["needs_login"]:
            table.require_login()
        stored = StoredData(
            images=[Image(*row) for row in request["images"]],
            counts=request["counts"],
            declared=[Declared(**kind) for kind in request["declared"]],
            fixed=request["fixed"],
            now=request["now"],
            key_scopes=request["key_scopes"],
            live=[LiveSample(Image(*row), schema, values) for row, schema, values in request["live"]],
        )
        invisible = examine(table, stored)
        resets = [asdict(reset) for reset in find_resets(table, stored)]
    except PluginLoadError as error:
        return {"error": str(error)}
    handlers = *table.declared_internals, *table.client_methods()
    new_features = table.new_features | {
        each.plugin: f"{each.name} borrows objects" for each in handlers if each.signature.borrows
    }
    for world in table.worlds.values():
        if world.new_features:
            new_features[world.avatar.kind.plugin] = f"world {world.name} uses {world.new_features[0]}"
    levels = dict.fromkeys(new_features, FeatureLevel.CLUSTER_TIME)
    for function in table.backgrounds.values():
        if function.process_timeout_s:
            new_features[function.plugin] = f"{function.name} runs in a process"
            levels[function.plugin] = FeatureLevel.RETRIES
    new_features |= table.newest_features
    levels |= dict.fromkeys(table.newest_features, FeatureLevel.RETRIES)
    for name in table.with_renames:
        new_features[name] = f"plugin {name} renames a kind, a method, a map or tiles"
        levels[name] = FeatureLevel.RETRIES
    return {
        "error": "",
        "levels": levels,
        "differences": {
            name: [*each.differences] for name, each in table.conversions.items() if not each.is_legacy
        },
        "needs_newer": [plugin.name for plugin in newer if _migrates_for(plugin, table)],
        "new_features": new_features,
        "invisible": [field.row() for field in invisible],
        "outline": to_builtins(outline_of(table, stored.images)),
        "accepted": accepts(table, request.get("arguments", ())),
        "dropped": to_builtins(list(find_dropped(table, stored))),
        "resets": resets,
        "warnings": [
            *warnings,
            *speed_warnings(table, request.get("speeds", {})),
        ],
    }


def main() -> None:
    """Read the request from standard input, and write the result to standard output."""
    output = os.dup(1)
    os.dup2(2, 1)  # what a plugin prints goes to standard error
    os.environ["PYTHONBREAKPOINT"] = "0"  # the workers report it
    system.set_memory_limit(PLUGIN_CHECK_MEMORY_BYTES)
    system.make_disposable(int(LOAD_TIMEOUT_S) + 1)
    os.write(output, b"\n")  # starts the time limit
    request = msgpack.unpackb(sys.stdin.buffer.read(), strict_map_key=False)
    with system.first_oom_victim():
        os.write(output, json.dumps(check(request)).encode() + b"\n")
    os._exit(0)  # also ends threads that a plugin has started


if __name__ == "__main__":
    main()
