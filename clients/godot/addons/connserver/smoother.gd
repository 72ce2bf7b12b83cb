extends RefCounted
## Interpolates the entries of one field; see docs/reference/netcode.md, "Interpolation". Times are
## in seconds.

const Cadence := preload("cadence.gd")
const Constants := preload("constants.gd")
const Mixer := preload("mixer.gd")
const Timeline := preload("timeline.gd")
const Timing := Timeline.Timing

var mixer: Mixer
var pace := Pace.new()

var _tracks := {}
var _cadence := Cadence.new()
var _timing: Timing  # of the current message


func _init(field: String) -> void:
	mixer = Mixer.new(field)


## Call for every message, before its changes.
func begin(room_timing: Timing) -> void:
	_timing = _cadence.adjust(room_timing)
	pace.usual = Mixer.usual_distance(pace.usual, pace.longest)
	pace.longest = 0
	for key: String in _tracks.keys():
		var track: Track = _tracks[key]
		if _timing.jumped:
			track.restart(_timing.before, track.newest(), _timing)
		if not track.prune(_timing.render_time):
			_tracks.erase(key)


## An entry has a new value, which the smoother keeps; null if it was removed.
func change(key: String, value: Variant) -> void:
	var track: Track = _tracks.get(key)
	mixer.observe(value)
	if value == null:
		if track and _timing.is_exact:
			track.remove(_timing)
		else:
			_tracks.erase(key)
	elif track:
		if track.newest() != null:
			_cadence.changed(_timing.t)
		track.add(value, _timing, pace)
	else:
		_tracks[key] = Track.new(mixer, _timing.end if _timing.is_exact else _timing.render_time, value)


func draw(render_time: float, now: float) -> Dictionary:
	var entries := {}
	render_time -= _cadence.delay(now)
	for key: String in _tracks:
		var value: Variant = _tracks[key].draw(render_time, now)
		if value != null:
			entries[key] = value
	return entries


## What the tracks of a field share to recognize teleports.
class Pace:
	extends RefCounted

	var snap: Variant  # the game's distance, if it has given one
	var usual := 0.0  # the distance of a step of the field's fast entries, before the current message
	var longest := 0.0  # the longest step in the current message


class Point:
	extends RefCounted

	enum Kind { STEP, FIRST, JUMP }

	var time: float
	var value: Variant  # null while the entry does not exist
	var kind: Kind

	func _init(at: float, of: Variant, of_kind := Kind.STEP) -> void:
		time = at
		value = of
		kind = of_kind


## The values of one entry on the room's timeline.
class Track:
	extends RefCounted

	var _mixer: Mixer
	var _points: Array[Point]
	var _usual := 0.0  # the distance of a step at full speed
	var _far_distance := 0.0  # of the last move, if it was far and unconfirmed
	var _far_at := 0.0
	var _glide_from: Variant
	var _glide_start := 0.0
	var _glide_end := 0.0

	func _init(mixer: Mixer, time: float, value: Variant) -> void:
		_mixer = mixer
		_points = [Point.new(time, value, Point.Kind.FIRST)]

	func newest() -> Variant:
		return _points[-1].value

	## Forgets the points that are no longer needed. Returns false once the entry has disappeared.
	func prune(render_time: float) -> bool:
		while _points.size() > 1 and _points[1].time <= render_time:
			_points.pop_front()
		return _points.size() > 1 or _points[0].value != null

	func draw(render_time: float, now: float) -> Variant:
		prune(render_time)
		var from := _points[0]
		if from.value == null or render_time < from.time:
			return null
		var value: Variant
		if _points.size() == 1 or _points[1].kind == Point.Kind.JUMP:
			value = _mixer.mix(from.value, null, 0)
		else:
			var to := _points[1]
			value = _mixer.mix(from.value, to.value, inverse_lerp(from.time, to.time, render_time))
		if now >= _glide_end:
			return value
		return _mixer.mix(value, _glide_from, inverse_lerp(_glide_end, _glide_start, now))

	## Discards the points, and glides to this value from what was drawn at [param drawn_at].
	func restart(drawn_at: float, value: Variant, timing: Timing) -> void:
		_glide(drawn_at, timing.now, Constants.GLIDE_S)
		_points = [Point.new(timing.render_time, value)]

	func add(value: Variant, timing: Timing, pace: Pace) -> void:
		prune(timing.render_time)
		var last := _points[-1]
		var time := maxf(timing.end, last.time)
		if last.value == null:
			_usual = 0
			_far_distance = 0
			_points.append(Point.new(time if timing.is_exact else last.time, value, Point.Kind.FIRST))
			return
		_mixer.warn_if_nested(last.value, value, INF if pace.snap == null else pace.snap)
		var distance := _mixer.travel(last.value, value)
		var usual := _usual if _usual > 0 else pace.usual
		var jumps := false
		if pace.snap != null:
			jumps = distance > pace.snap
		elif timing.is_timely or (timing.is_exact and not timing.is_reset):
			jumps = _is_teleport(distance, usual, timing, pace) and (timing.is_exact or usual > 0)
		elif usual > 0 and distance > Constants.FAR * usual:
			restart(timing.render_time, value, timing)
			return
		var late := timing.render_time - timing.start
		if jumps:
			_glide_end = 0
		elif late > 0:
			var glide_s := minf(Constants.PAUSE_S, Constants.LATE_FACTOR * late)
			_glide(timing.render_time, timing.now, glide_s)
		if last.time < timing.start:  # the entry was at rest
			_points.append(Point.new(timing.start, last.value))
		_points.append(Point.new(time, value, Point.Kind.JUMP if jumps else Point.Kind.STEP))

	## A moving entry disappears on reaching its last position, instead of hanging there for a step.
	func remove(timing: Timing) -> void:
		var last := _points[-1]
		var was_moving := last.time >= timing.start and last.kind != Point.Kind.FIRST
		_points.append(Point.new(last.time if was_moving else maxf(timing.end, last.time), null))

	## A far move is a teleport, unless it directly follows a similar one. Learns from all other moves.
	func _is_teleport(distance: float, usual: float, timing: Timing, pace: Pace) -> bool:
		if distance == 0:
			return false
		var follows := timing.end - _far_at < Constants.TIMELY_STEPS * (timing.end - timing.start)
		var is_similar := (
			distance <= Constants.FAR * _far_distance and _far_distance <= Constants.FAR * distance
		)
		if distance > Constants.FAR * usual and not (follows and is_similar):
			_far_distance = distance
			_far_at = timing.end
			return true
		_far_distance = 0
		_usual = Mixer.usual_distance(_usual, distance)
		pace.longest = maxf(pace.longest, distance)
		return false

	func _glide(drawn_at: float, now: float, duration: float) -> void:
		_glide_from = draw(drawn_at, now)
		_glide_start = now
		_glide_end = maxf(_glide_end, now + duration)
