extends RefCounted
## How often one field changes, and how far behind the room's render time it must therefore be drawn;
## see docs/reference/netcode.md, "Slow fields". Times are in seconds.

const Constants := preload("constants.gd")
const Timeline := preload("timeline.gd")

var _gaps: Array[float] = []
var _interval := 0.0
var _changed_at := 0.0
var _delay := 0.0
var _target := 0.0
var _eased_at := 0.0


func _init() -> void:
	_gaps.resize(Constants.CADENCE_GAPS)
	_gaps.fill(0.0)


func delay(now: float) -> float:
	_delay = Timeline.ease_toward(_delay, _target, now - _eased_at)
	_eased_at = now
	return _delay


## A message with this timestamp, or 0, has given an existing entry a new value.
func changed(t: float) -> void:
	if not t:
		return
	var gap := t - _changed_at
	_changed_at = t
	if gap > 0 and gap < Constants.PAUSE_S:
		_gaps.pop_front()
		_gaps.append(gap)
		var sorted := _gaps.duplicate()
		sorted.sort()
		_interval = sorted[Constants.CADENCE_GAPS >> 1]


## The timing of a message as it applies to this field.
func adjust(room: Timeline.Timing) -> Timeline.Timing:
	var own := Timeline.Timing.new()
	var is_slow := _interval > Constants.SLOW_STEPS * room.step
	own.now = room.now
	own.t = room.t
	own.before = room.before - delay(room.now)
	own.start = room.start
	own.end = room.end
	own.jumped = room.jumped
	own.is_timely = room.is_timely
	own.is_exact = room.is_exact
	own.is_reset = room.is_reset
	_target = _interval - room.step if is_slow else 0.0
	if _delay - _target > Constants.RESYNC_S:
		_delay = _target
		own.jumped = true
	own.render_time = room.render_time - _delay
	if is_slow:
		var gap := room.t - _changed_at
		var follows := gap > 0 and gap < Constants.TIMELY_STEPS * _interval
		own.is_timely = follows and not room.is_reset
		own.start = _changed_at if follows else room.t - _interval
	if not own.is_exact:
		own.start = own.render_time
	return own
