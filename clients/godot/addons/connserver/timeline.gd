extends RefCounted
## The render time of a room; see docs/reference/netcode.md, "Timeline". Times are in seconds.

const Constants := preload("constants.gd")

## The usual time between updates.
var step := Constants.FIRST_STEP_S
## The newest timestamp of the room.
var time := 0.0

var _min_step := 0.0
var _offset := INF  # the local time minus the room's, for an update that is not delayed
var _jitter := 0.0
var _behind := Constants.BEHIND_STEPS * Constants.FIRST_STEP_S
var _target := _behind
var _slewed_at := 0.0
var _previous: Array[float] = [0.0, 0.0]  # the last timestamp of room.shared, and of room.state


## Approaches [param target] at a rate that is proportional to the distance, up to SLEW.
static func ease_toward(value: float, target: float, elapsed: float) -> float:
	elapsed = maxf(0, elapsed)
	var goal := value + (target - value) * (1 - exp(-elapsed / Constants.EASE_S))
	return move_toward(value, goal, Constants.SLEW * elapsed)


func set_rates(send_hz: float, tick_hz: float) -> void:
	_min_step = 1 / send_hz
	step = maxf(_min_step, minf(1 / tick_hz, Constants.FIRST_STEP_S) if tick_hz else 0.0)


## The room's time to draw at the local time [param now].
func read(now: float) -> float:
	_behind = ease_toward(_behind, _target, now - _slewed_at)
	_slewed_at = now
	return now - _behind


## Places a message on the timeline. [param t] is its timestamp, or 0 if it has none.
func receive(t: float, now: float, is_full: bool, is_volatile: bool, replaces_fields: bool) -> Timing:
	var timing := Timing.new()
	var previous := _previous[int(is_volatile)]
	var gap := t - previous
	var follows := gap > 0 and gap < Constants.TIMELY_STEPS * step
	timing.t = t
	timing.now = now
	timing.before = read(now)
	timing.is_reset = is_full or replaces_fields
	timing.is_timely = follows and not timing.is_reset
	timing.is_exact = t != 0 and not is_full and not is_volatile
	if t:
		var is_new_clock := absf(now - t - _offset) > Constants.PAUSE_S
		if is_new_clock:
			_offset = now - t
		elif gap > 0:
			_measure(now - t, INF if is_full else gap)
		_target = _offset + Constants.BEHIND_STEPS * step + Constants.JITTER_FACTOR * _jitter
		timing.jumped = is_new_clock or _behind - _target > Constants.RESYNC_S
		if timing.jumped:
			_behind = _target
		time = t if is_new_clock else maxf(time, t)
		_previous[int(is_volatile)] = t
	var render := now - _behind
	timing.render_time = render
	timing.step = step
	if timing.is_exact:
		timing.start = previous if follows else t - step
		timing.end = t
	else:
		timing.start = render
		timing.end = maxf(t, render + step / 2) if t else render + Constants.BEHIND_STEPS * step
	return timing


func _measure(sample: float, gap: float) -> void:
	if gap < Constants.PAUSE_S:
		step += Constants.WEIGHT * (clampf(gap, _min_step, Constants.TIMELY_STEPS * step) - step)
	_offset = minf(sample, _offset + Constants.WEIGHT * (sample - _offset))
	_jitter += Constants.WEIGHT * (minf(sample - _offset, Constants.MAX_JITTER_S) - _jitter)


## When the changes of one message take place.
class Timing:
	extends RefCounted

	var now := 0.0  # the local time of its arrival; all others are the room's time
	var t := 0.0  # its timestamp, or 0
	var step := 0.0  # the usual time between the room's updates
	var before := 0.0  # the render time before the message
	var render_time := 0.0
	var start := 0.0
	var end := 0.0
	var jumped := false  # the render time is discontinuous here
	var is_timely := false  # it follows the previous update without a gap
	var is_reset := false  # it replaces the state or whole fields, as after a failover
	var is_exact := false  # its values held exactly at `end`
