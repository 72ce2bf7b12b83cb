"""Operations that read the console's own state: its cached status, its jobs and the audit log."""

from __future__ import annotations

from connserver.admin.operations import Limit
from connserver.console.caller import Answer, Caller


def status(caller: Caller) -> object:
    return caller.console.status.get()


def live(caller: Caller) -> Answer:
    return {"status": caller.console.status.get(), "jobs": caller.console.jobs.documents()}


def operator_history(caller: Caller, limit: Limit = 100) -> Answer:
    return {"operations": caller.console.log.newest(limit)}
