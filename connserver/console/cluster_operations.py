"""The operations of the console on the cluster itself, its plugins and its logs; see `operations`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from connserver.admin.operations import Group, Limit, Name
from connserver.console.caller import Answer, Caller
from connserver.console.measures import methods_of, node_usage

DRILL_S: Final = 60
"""Longest drill, because its whole course is sent to the page once a second."""


def status(caller: Caller) -> Answer:
    return caller.console.status.get()


def live(caller: Caller) -> Answer:
    return {"status": caller.console.status.get(), "jobs": caller.console.jobs.documents()}


def resources(caller: Caller) -> Answer:
    with caller.world() as world:
        return {"nodes": node_usage(world.cluster), "workers": world.usage()}


def method_list(caller: Caller) -> Answer:
    with caller.world() as world:
        return {"methods": methods_of(world.usage())}


def backup(caller: Caller, file: Name) -> Answer:
    from connserver.cli.host.backup import write_backup

    path = Path(file)
    if not path.is_absolute():
        raise ValueError(
            f"`file` must be an absolute path on the console's machine, such as /srv/{path.name}"
        )
    return caller.start("backup", lambda job: write_backup(caller.console.config, file, job.show, job.say))


def drill(
    caller: Caller,
    kill: Literal["worker", "gossip", "node", "gateway"],
    group: Group | None = None,
    load: Annotated[float, msgspec.Meta(ge=1, le=5_000)] = 200.0,
    seconds: Annotated[float, msgspec.Meta(ge=3, le=DRILL_S)] = 9.0,
) -> Answer:
    from connserver.cli.drill.command import prepare
    from connserver.console.drilling import carry_out

    plan, victim = prepare(caller.console.config, kill, group, load, seconds)
    return caller.start("drill", lambda job: carry_out(plan, victim, job))


def incident_list(caller: Caller, limit: Limit = 100) -> Answer:
    from connserver.cli.logs import incidents

    return {"incidents": incidents(caller.console.locations.log_dir, limit)}


def logs_incident(caller: Caller, incident: Name) -> Answer:
    from connserver.cli.logs import incident_lines

    line, fields = incident_lines(caller.console.locations.log_dir, incident)[0]
    return {"traceback": "", **fields, "process": line.process}


def logs(caller: Caller, process: Name | None = None, lines: Limit = 100) -> Answer:
    from connserver.admin.log_files import parse
    from connserver.cli.logs import last_lines

    found = last_lines(caller.console.locations.log_dir, (process,) if process else (), lines)
    return {"lines": [{"time": line.time, **parse(line.text), "process": line.process} for line in found]}


def operator_history(caller: Caller, limit: Limit = 100) -> Answer:
    return {"operations": caller.console.log.newest(limit)}
