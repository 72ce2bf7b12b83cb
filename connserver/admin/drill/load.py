"""Runs the sessions of a drill: they send operations at a constant rate while processes are killed."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from connserver.admin.drill.judge import Judge
from connserver.admin.drill.session import DrillSession
from connserver.errors import ClientError, ClusterError, ConnServerError

SEND_INTERVAL_S: Final = 0.005
"""Interval for sending the operations that are due."""
JOIN_TIMEOUT_S: Final = 20.0
"""Timeout of a login, and of joining a room."""
RESUME_TIMEOUT_S: Final = 30.0
"""Time for every session to get an acknowledgement after the kill."""
DRAIN_TIMEOUT_S: Final = 15.0
"""Time at the end for outstanding replies and events."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The sessions of a drill, and their load."""

    sessions: Sequence[DrillSession]
    senders: Sequence[DrillSession]
    judge: Judge
    operations_per_s: float
    seconds: float
    players: Sequence[str] = ()
    """The users that the logins create, and that outlast their sessions."""


@dataclass(frozen=True, slots=True)
class Course:
    """The times of the kill and of the end, in monotonic seconds. `drained` means that in the end every
    operation had a reply and every member had every event.
    """

    killed_at: float
    stopped_at: float
    drained: bool


class Load:
    """Runs one drill. `kill` kills the processes, `say` shows the progress."""

    def __init__(self, plan: Plan, kill: Callable[[], None], say: Callable[[str], None]) -> None:
        self._plan = plan
        self._kill = kill
        self._say = say

    async def run(self) -> Course:
        """Run the drill; ClusterError, and nothing is killed, if the sessions cannot use their rooms."""
        sessions = self._plan.sessions
        try:
            try:
                await asyncio.gather(*(session.enter(JOIN_TIMEOUT_S) for session in sessions))
            except (ConnServerError, TimeoutError) as error:
                if isinstance(error, ClientError) and error.code == "full":
                    raise ClusterError(
                        f"the game is too full for the drill's {len(sessions)} sessions; nothing was killed. "
                        "Run it later, or raise the limit with `cs-cluster user limit`"
                    ) from None
                raise ClusterError(
                    "the drill's sessions could not log in and join their rooms; nothing was killed: "
                    f"{str(error) or 'a join got no reply'}"
                ) from None
            return await self._course()
        finally:
            await asyncio.gather(*(session.close() for session in sessions))

    async def _course(self) -> Course:
        plan = self._plan
        judge = self._plan.judge
        names = [session.name for session in plan.senders]
        operating = asyncio.create_task(self._operate())
        try:
            await asyncio.sleep(plan.seconds / 3)
            await self._require_acknowledgements(names)
            self._say(f"{judge.acknowledged} operations acknowledged; killing now")
            await asyncio.get_running_loop().run_in_executor(None, self._kill)
            killed_at = time.monotonic()
            end = killed_at + 2 * plan.seconds / 3
            flowing = await self._until(lambda: judge.acked_since(killed_at, names), RESUME_TIMEOUT_S)
            pause_ms = round((time.monotonic() - killed_at) * 1000)
            self._say(
                f"after {pause_ms} ms all sessions got acknowledgements again"
                if flowing
                else f"some sessions got no acknowledgement within {RESUME_TIMEOUT_S:g} s"
            )
            await asyncio.sleep(max(0.0, end - time.monotonic()))
            stopped_at = time.monotonic()
        finally:
            operating.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await operating
        drained = await self._until(self._settled, DRAIN_TIMEOUT_S)
        return Course(killed_at, stopped_at, drained)

    async def _require_acknowledgements(self, senders: Sequence[str]) -> None:
        """Raise ClusterError unless messages are accepted, because the kill would measure nothing."""
        judge = self._plan.judge
        await self._until(lambda: bool(judge.acknowledged or judge.last_refusal), JOIN_TIMEOUT_S)
        if judge.last_refusal and not judge.acked_since(0.0, senders):
            raise ClusterError(
                f"the drill's messages were refused ({judge.last_refusal}); nothing was killed. If a gate or "
                'a guard for "speech" stops new guests, run the drill on a cluster without it'
            )
        if not judge.acknowledged:
            raise ClusterError(
                "the drill's messages got no reply; nothing was killed. See `cs-cluster status`"
            )

    def _settled(self) -> bool:
        """Whether all operations have a reply, and every member has received all acknowledged events."""
        judge = self._plan.judge
        return all(
            not session.pending and session.seq >= judge.newest(session.room_name)
            for session in self._plan.sessions
        )

    @staticmethod
    async def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
        end = time.monotonic() + timeout_s
        while not condition():
            if time.monotonic() >= end:
                return False
            await asyncio.sleep(SEND_INTERVAL_S)
        return True

    async def _operate(self) -> None:
        """Send operations from all senders in turn, until this task is cancelled."""
        rate = self._plan.operations_per_s
        senders = itertools.cycle(self._plan.senders)
        started_at = time.monotonic()
        sent = 0
        while True:
            await asyncio.sleep(SEND_INTERVAL_S)
            # After a delay, send what was missed, but at most the operations of 0.1 s.
            due = int((time.monotonic() - started_at) * rate)
            sent = max(sent, due - int(rate / 10) - 1)
            for session in itertools.islice(senders, due - sent):
                session.operate()
            sent = due
