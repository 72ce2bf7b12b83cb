"""The inputs of an avatar; see docs/reference/netcode.md, "Avatar inputs"."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Final, NamedTuple

from connserver.client.shares import local_time
from connserver.client.worlds.link import Link
from connserver.client_constants import PENDING_S, SHARP_TURN, STEER_REPEAT_S, TURN_LAG
from connserver.protocol.headings import nearest_of_eight, to_heading
from connserver.protocol.model import Message
from connserver.protocol.sliding import COMPONENTS

STEER: Final = "avatar.steer"
WALK: Final = "avatar.walk"


class _Input(NamedTuple):
    number: int
    method: str
    args: Message
    time: float
    """The server time that is sent with the input."""
    sent_at: float
    """The local time at which it was first sent."""


class AvatarInputs:
    """Numbers inputs, repeats them in the avatar's next zone, and keeps a held direction alive."""

    def __init__(self, link: Link) -> None:
        self.any_angle = False
        """Whether the zone takes headings."""
        self._held = self._steered = (0, 0)
        """The heading that the player holds, and the one with which the last steer was sent."""
        self._link = link
        self._zone = ""
        """The zone that gets the inputs; "" while there is none, as during a reconnect."""
        self._number = self._ack = 0
        """The number of the last input that was sent, and of the last that the zone has acknowledged."""
        self._move: _Input | None = None
        """The last steer or walk. Its number is 0 if it was dropped or lost."""
        self._pending: list[_Input] = []
        """The unacknowledged inputs, oldest first."""
        self._needs_resend = False
        """Whether `flush` must send `_pending` again, after a `redirect`."""
        self._needs_steer = False
        """Whether `flush` must send the held direction."""
        self._steered_at = 0.0

    @property
    def needs_upkeep(self) -> bool:
        """Whether `flush` can have something to do before the next frame."""
        is_due = self._needs_resend or self._needs_steer or self._held != (0, 0)
        return is_due or self._is_move_unconfirmed

    @property
    def _is_move_unconfirmed(self) -> bool:
        return self._move is not None and not 0 < self._move.number <= self._ack

    def pending_steers(self) -> Iterator[tuple[float, int, int]]:
        """Yield the time and direction of each unacknowledged steer. `World.input` can send invalid ones."""
        for each in self._pending:
            if each.method != STEER:
                continue
            match each.args:
                case {"dx": int(dx), "dy": int(dy)} if dx in COMPONENTS and dy in COMPONENTS:
                    yield each.time, dx, dy

    def send(self, method: str, args: Message, time: float) -> int:
        """Return the input's number, or 0 if it was dropped. `time`: a server time."""
        self.flush()
        return self._send(method, args, time)

    def _send(self, method: str, args: Message, time: float) -> int:
        is_flat = not any(isinstance(value, (dict, list)) for value in args.values())
        new = _Input(
            self._number + 1, method, args if is_flat else deepcopy(args), round(time, 3), local_time()
        )
        if self._write(new):
            self._pending.append(new)
            self._number = new.number
        else:
            new = new._replace(number=0)
        if method in (STEER, WALK):
            self._move = new
        return new.number

    def _write(self, each: _Input) -> bool:
        if not self._zone:
            return False
        return self._link.send([self._zone, each.number, each.method, each.args, each.time])

    def hold(self, x: float, y: float) -> bool:
        """Hold the direction of a vector. Returns whether a steer is due for it."""
        self._held = to_heading(x, y)
        return self._is_turn_due()

    def _is_turn_due(self) -> bool:
        """A slight turn waits, so that a stick or a camera does not send a steer on every frame."""
        held, steered = self._held, self._steered
        if not self.any_angle:
            return nearest_of_eight(*held) != nearest_of_eight(*steered)
        turn = max(abs(held[0] - steered[0]), abs(held[1] - steered[1]))
        return turn >= SHARP_TURN or turn * (local_time() - self._steered_at) >= TURN_LAG

    def release(self) -> None:
        """Forget the held direction without stopping the avatar."""
        self._held = (0, 0)
        self._steered = (0, 0)
        self._needs_steer = False

    def steer_again(self) -> None:
        """Note that the avatar's route may no longer follow the held direction."""
        self._needs_steer |= self._held != (0, 0)

    def teleported(self) -> None:
        """Note that the avatar has left the place that its player last clicked on."""
        if self._move is not None and self._move.method == WALK:
            self._move = None
        self.steer_again()

    def forget(self) -> None:
        """Forget the inputs of an earlier session, whose acknowledgements have ended with it."""
        self._pending = []
        self._move = None

    def acknowledge(self, ack: int, lost: range) -> None:
        """Take a frame's `ack` and `lost`. After a failover, `ack` can be lower than before."""
        self._ack, self._number = ack, max(self._number, ack)
        if self._move is not None and self._move.number in lost:
            self._move = self._move._replace(number=0)
        if self._pending and self._pending[0].number <= ack:
            self._pending = [each for each in self._pending if each.number > ack]

    def redirect(self, zone: str) -> None:
        """Send inputs to a zone that may lack the pending ones. "" drops inputs."""
        self._zone, self._needs_resend = zone, bool(zone)
        self.steer_again()

    def flush(self) -> None:
        """Forget the inputs that must have been lost, and send what is due."""
        now = local_time()
        move = self._move
        self._pending = [each for each in self._pending if now - each.sent_at <= PENDING_S]
        is_steer = move is not None and move.method == STEER
        is_pending = move in self._pending
        is_lost = self._is_move_unconfirmed and not is_pending
        has_lost_steer = is_steer and is_lost
        if has_lost_steer or self._is_turn_due():
            self._needs_steer = True
        # While a steer is unacknowledged, as in a failover, repeating it only adds movement to take back.
        if not (is_steer and is_pending) and now - self._steered_at >= STEER_REPEAT_S:
            self.steer_again()
        if self._needs_resend:
            self._needs_resend = not all(map(self._write, self._pending))
        if self._needs_steer:
            dx, dy = self._held if self.any_angle else nearest_of_eight(*self._held)
            if self._send(STEER, {"dx": dx, "dy": dy}, self._link.now()):
                self._needs_steer = False
                self._steered = self._held
                self._steered_at = now
        elif is_lost and move is not None:
            self._send(WALK, move.args, move.time)
