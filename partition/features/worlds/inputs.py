"""Runs the inputs that clients send straight to the zone of their avatar.

A zone ignores an input unless it owns the avatar, and the input's number is above the avatar's
acknowledgement. Clients repeat unacknowledged inputs in the new zone after a crossing, so none is lost there
or runs twice.

Invariant: an input's acknowledgement is saved and handed over with its effects.

A *move* (`avatar.steer` or `avatar.walk`) lasts until the next one, so the last must not be lost. If a rate
limit or overload keeps it from running, it waits unacknowledged until it can run or a newer one replaces it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from math import inf

from connserver.cluster.messages.inputs import InputFrame
from connserver.errors import NOT_NOW, ClientError
from connserver.limits import Limits
from connserver.world.avatar import MOVES
from partition.features.core import Core
from partition.features.inputs.arguments import InputArguments
from partition.features.inputs.budgets import EXPENSIVE_S
from partition.features.inputs.replies import InputReplies
from partition.features.inputs.runs import InputRuns
from partition.features.worlds.deferred import DeferredInput
from partition.features.worlds.entries import Player
from partition.features.worlds.handlers import TickHandlers
from partition.features.worlds.input_backlog import InputBacklog
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import ENTITY_EVENT
from partition.messages.operations import Binding


class AvatarInputs:
    """Each input is a transaction of its own, which runs on arrival unless the worker is too busy."""

    def __init__(
        self,
        core: Core,
        zones: ZoneRegistry,
        handlers: TickHandlers,
        runs: InputRuns,
        replies: InputReplies,
        limits: Limits,
    ) -> None:
        self.backlog = InputBacklog(runs, core.turn)
        self.is_tick_late = False
        """Set by `WorldTicks` while frames are overdue. Inputs then go to the backlog."""
        self._replies = replies
        self._handlers = handlers
        self._zones = zones
        self._runs = runs
        self._limits = limits
        self._dispatcher = core.dispatcher
        self._outcomes = core.outcomes
        self._router = core.router
        self._turn = core.turn
        self._arguments: dict[Method, InputArguments] = {}

    def clear(self) -> None:
        """Forget the methods and players of former plugins."""
        self.backlog.queues.clear()
        self._arguments.clear()

    def run(self, sender: Binding, frame: InputFrame, is_json: bool, refusal: ClientError | None) -> bool:
        """Run or defer an input. Returns whether a handler has run. Raises ClientError if it is rejected."""
        if not (self.backlog.queues or self._runs.defers or self.is_tick_late):
            return self._run(sender, frame, is_json, refusal)
        zone = self._zones.awake.get(frame.room)
        if zone is not None and (player := zone.by_binding.get(sender)) is not None:
            self.backlog.add(player, frame, is_json)
        return False

    def run_deferred(self, until: float) -> Iterator[None]:
        """Give the waiting players their turns until a time on the dispatcher's clock, one input per step."""
        while self.backlog.queues and (now := self._dispatcher.clock()) < until:
            if self._runs.budgets is not None:
                self._runs.budgets.fall_behind(now)
            for sender, frame, is_json in self.backlog.take_turn():
                try:
                    self._run(sender, frame, is_json, None)
                except ClientError as error:
                    self._replies.reject(sender, frame, error)
                yield

    def _run(self, sender: Binding, frame: InputFrame, is_json: bool, refusal: ClientError | None) -> bool:
        zone = self._zones.awake.get(frame.room)
        player = zone.by_binding.get(sender) if zone is not None else None
        if zone is not None and player is not None and player.entry.crossings:
            self._cross_areas(zone, player, frame)
            player = zone.by_binding.get(sender)  # a portal may have taken it away
        if zone is None or player is None or player.caller is None or frame.number <= player.ack:
            return False
        expected = (max(player.ack, player.waiting_move[0].number) if player.waiting_move else player.ack) + 1
        if frame.method in MOVES:
            player.waiting_move = player.lost = None
        elif frame.number > expected:
            # Acknowledging this input also covers the missing ones, which may include the last move.
            first_lost = player.lost[0] if player.lost else expected
            player.lost = first_lost, frame.number - 1
        return self._attempt(zone, player, frame, is_json, refusal)

    def run_waiting_moves(self, zone: Zone) -> None:
        """Try again to run the moves that wait in a zone."""
        zone.has_waiting_moves = False
        for player in [player for player in zone.players.values() if player.waiting_move]:
            move, player.waiting_move = player.waiting_move, None
            if move is not None and player.entry.crossings:
                self._cross_areas(zone, player, move[0])
            if move is not None and zone.players.get(player.entry.id) is player:  # unless it has just left
                with suppress(ClientError):  # like a refusal by the handler, it shows in the acknowledgement
                    self._attempt(zone, player, *move)

    def _cross_areas(self, zone: Zone, player: Player, frame: InputFrame) -> None:
        """Run the handlers of the areas that the avatar has reached before an input takes effect."""
        # The time up to which areas count: infinity for the present, and 0 for the avatar's own time.
        moves_at = {"avatar.steer": frame.render_time or inf, "avatar.walk": inf}
        self._handlers.cross_areas(zone, player.entry, moves_at.get(frame.method, 0.0), in_request=True)
        self._router.deliver_local()

    def _attempt(
        self, zone: Zone, player: Player, frame: InputFrame, is_json: bool, refusal: ClientError | None = None
    ) -> bool:
        """Run and acknowledge an input, or keep it if it is a move that cannot run yet."""
        ack = player.ack
        number = frame.number if frame.number > ack else ack  # faster than `max`
        self._zones.acknowledge(player, number)  # first: the handler may hand the avatar over
        try:
            if refusal is not None:
                raise refusal
            if self._execute(zone, player, frame, is_json):
                return True
        except ClientError as error:
            if frame.method not in MOVES or error.error not in NOT_NOW:
                if player.caller is not None:
                    self._replies.rejections.count(frame.method, player.caller.session, error)
                raise
        if frame.method in MOVES:
            player.waiting_move = (frame, is_json)
            zone.has_waiting_moves = True
            # Take back the acknowledgement of this move, but not that of earlier inputs.
            self._zones.acknowledge(player, max(ack, frame.number - 1))
        else:
            self._runs.dropped += 1
        return False

    def _execute(self, zone: Zone, player: Player, frame: InputFrame, is_json: bool) -> bool:
        """Check and run an input. Returns False if its user has had too much time, or it lacks tiles."""
        dispatcher = self._dispatcher
        caller = player.caller
        now = self._turn.now
        assert caller is not None
        method = zone.world.methods.get(frame.method)
        if method is None:
            raise ClientError("unknown_method", f"{zone.world.name} has no method {frame.method}")
        if not method.fast or method.guard:
            reason = (
                f"{method.name} does not accept inputs: call it, or declare it with fast=True and no guard"
            )
            raise ClientError("bad_argument", reason)
        if (method.roles or method.rate_hz) and (error := dispatcher.refusal(method, caller, now)):
            raise error
        arguments = self._arguments.get(method)
        if arguments is None:
            arguments = self._arguments[method] = InputArguments(method.signature, self._limits)
        positional, keywords = arguments.decode(frame.arguments, is_json)
        budgets = self._runs.budgets
        began = dispatcher.clock()
        if budgets is not None and budgets.is_exhausted(caller.user, began):
            return False
        body = player.entry.body
        outcome = self._outcomes.executor.execute(
            Invocation(ENTITY_EVENT, method, body, caller, None, positional, keywords, frame.render_time),
            DeferredInput(body, dispatcher, method, caller, arguments, frame, is_json),
        )
        if outcome is None:
            self._outcomes.save_transients(body)  # without its acknowledgement, a failover would repeat it
            return True
        if outcome.error is not None and outcome.is_skipped:
            return False
        self._outcomes.apply(outcome, caller)
        if player.entry.crossings:  # a backdated step has already reached some
            self._handlers.cross_areas(zone, player.entry, in_request=True)
        self._router.deliver_local()
        ended = dispatcher.clock()
        zone.busy_s += ended - began
        if budgets is not None and ended - began > EXPENSIVE_S:
            budgets.charge(caller.user, ended - began, ended)
        return True
