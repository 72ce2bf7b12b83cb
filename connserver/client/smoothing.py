"""Entity interpolation; see docs/reference/netcode.md, "Interpolation". Times are in seconds."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from connserver.client.mixer import Mixer
from connserver.client.timeline import Cadence, Timing
from connserver.client_constants import FAR, FORGET, GLIDE_S, LATE_FACTOR, PAUSE_S, TIMELY_STEPS
from connserver.protocol.model import Value


def _learned(usual: float, distance: float) -> float:
    """The distance of a step at full speed, after a step of this distance."""
    return max(distance, usual + FORGET * (distance - usual)) if distance else usual


@dataclass(slots=True)
class Pace:
    """What the tracks of a field share to recognize teleports."""

    snap: float | None = None
    """The game's distance, if it has given one."""
    usual: float = 0.0
    """The distance of a step of the field's fast entries, before the current message."""
    longest: float = 0.0
    """The longest step in the current message."""


class Smoother:
    """The tracks of all entries of one field."""

    def __init__(self, field: str) -> None:
        self.mixer = Mixer(field)
        self.pace = Pace()
        self._tracks: dict[str, Track] = {}
        self._cadence = Cadence()
        self._timing = Timing(0.0)

    def begin(self, timing: Timing) -> None:
        """Call for every message, before its changes."""
        timing = self._timing = self._cadence.adjust(timing)
        self.pace.usual = _learned(self.pace.usual, self.pace.longest)
        self.pace.longest = 0.0
        for key, track in list(self._tracks.items()):
            if timing.jumped:
                track.restart(timing.before, track.newest, timing)
            if not track.prune(timing.render_time):
                del self._tracks[key]

    def change(self, key: str, value: Value) -> None:
        """An entry has a new value, which the smoother keeps; None if it was removed."""
        track = self._tracks.get(key)
        timing = self._timing
        self.mixer.observe(value)
        if value is None:
            if track is not None and timing.is_exact:
                track.remove(timing)
            else:
                self._tracks.pop(key, None)
        elif track is not None:
            if track.newest is not None:
                self._cadence.changed(timing.t)
            track.add(value, timing, self.pace)
        else:
            self._tracks[key] = Track(
                self.mixer, timing.end if timing.is_exact else timing.render_time, value
            )

    def draw(self, render_time: float, now: float) -> dict[str, Value]:
        render_time -= self._cadence.delay(now)
        drawn = ((key, track.draw(render_time, now)) for key, track in self._tracks.items())
        return {key: value for key, value in drawn if value is not None}


class Point(NamedTuple):
    """`value` is None while the entry does not exist."""

    time: float
    value: Value
    is_first: bool = False
    """The entry appears at this point."""
    is_jump: bool = False
    """The entry teleports to this point, so nothing is interpolated on the way."""


class Track:
    """The values of one entry on the room's timeline."""

    def __init__(self, mixer: Mixer, time: float, value: Value) -> None:
        self._mixer = mixer
        self._points = deque([Point(time, value, is_first=True)])
        self._usual = 0.0
        """The distance of a step at full speed."""
        self._far_distance = self._far_at = 0.0
        """The length and end time of the last move, if it counted as a teleport; else the length is 0."""
        self._glide_from: Value = None
        """What was drawn before a correction. A *glide* fades from it to the track, to hide the break."""
        self._glide_start = self._glide_end = 0.0
        """In local time, unlike the points. No glide is active once its end has passed."""

    @property
    def newest(self) -> Value:
        return self._points[-1].value

    def prune(self, render_time: float) -> bool:
        """Forget the points that are no longer needed. Returns False once the entry has disappeared."""
        points = self._points
        while len(points) > 1 and points[1].time <= render_time:
            points.popleft()
        return len(points) > 1 or points[0].value is not None

    def draw(self, render_time: float, now: float) -> Value:
        self.prune(render_time)
        passed = self._points[0]
        if passed.value is None or render_time < passed.time:
            return None
        if len(self._points) == 1 or (following := self._points[1]).is_jump:
            value = self._mixer.mix(passed.value, None, 0.0)
        else:
            part = (render_time - passed.time) / (following.time - passed.time)
            value = self._mixer.mix(passed.value, following.value, part)
        if now >= self._glide_end:
            return value
        remaining = (self._glide_end - now) / (self._glide_end - self._glide_start)
        return self._mixer.mix(value, self._glide_from, remaining)

    def restart(self, drawn_at: float, value: Value, timing: Timing) -> None:
        """Discard the points, and glide to this value from what was drawn at `drawn_at`."""
        self._glide(drawn_at, timing.now, GLIDE_S)
        self._points = deque([Point(timing.render_time, value)])

    def add(self, value: Value, timing: Timing, pace: Pace) -> None:
        """Append a new value, and decide whether the entry moves, glides or teleports to it."""
        self.prune(timing.render_time)
        last = self._points[-1]
        time = max(timing.end, last.time)
        if last.value is None:  # the entry returns before its removal has been drawn
            self._usual = self._far_distance = 0.0
            self._points.append(Point(time if timing.is_exact else last.time, value, is_first=True))
            return
        self._mixer.warn_if_nested(last.value, value, inf if pace.snap is None else pace.snap)
        distance = self._mixer.travel(last.value, value)
        usual = self._usual or pace.usual
        is_jump = False
        # Positive if the start of this move should have been drawn already.
        late_s = timing.render_time - timing.start
        if pace.snap is not None:
            is_jump = distance > pace.snap
        elif timing.is_timely or (timing.is_exact and not timing.is_reset):
            is_jump = self._is_teleport(distance, usual, timing, pace) and (timing.is_exact or usual > 0)
        elif distance > FAR * usual > 0:
            # After a gap or a reset, a far move may be the sum of missed steps rather than a teleport.
            self.restart(timing.render_time, value, timing)
            return
        if is_jump:
            self._glide_end = 0.0
        elif late_s > 0:
            self._glide(timing.render_time, timing.now, min(PAUSE_S, LATE_FACTOR * late_s))
        if last.time < timing.start:  # the entry was at rest
            self._points.append(Point(timing.start, last.value))
        self._points.append(Point(time, value, is_jump=is_jump))

    def remove(self, timing: Timing) -> None:
        """A moving entry disappears on reaching its last position, instead of hanging there for a step."""
        last = self._points[-1]
        was_moving = last.time >= timing.start and not last.is_first
        self._points.append(Point(last.time if was_moving else max(timing.end, last.time), None))

    def _is_teleport(self, distance: float, usual: float, timing: Timing, pace: Pace) -> bool:
        """A far move is a teleport, unless it directly follows a similar one. Learns from all other moves."""
        if not distance:
            return False
        follows = timing.end - self._far_at < TIMELY_STEPS * (timing.end - timing.start)
        is_confirmed = follows and self._far_distance / FAR <= distance <= FAR * self._far_distance
        if distance > FAR * usual and not is_confirmed:
            self._far_distance = distance
            self._far_at = timing.end
            return True
        self._far_distance = 0.0
        self._usual, pace.longest = _learned(self._usual, distance), max(pace.longest, distance)
        return False

    def _glide(self, drawn_at: float, now: float, duration: float) -> None:
        self._glide_from = self.draw(drawn_at, now)
        self._glide_start = now
        self._glide_end = max(self._glide_end, now + duration)
