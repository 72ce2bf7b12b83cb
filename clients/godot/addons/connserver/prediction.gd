class_name ConnServerPrediction
extends RefCounted
## Client-side prediction of one entry of a room, returned by [method ConnServerRoom.predict].
##
## Inputs move the entry at once. When the server's state arrives, the unacknowledged inputs are
## replayed on it, and any error is blended out. The prediction runs for as long as you keep a
## reference to it, or until [method stop].
## [codeblock]
## var prediction := room.predict("ships", "arena.move", move, {read = read_controls, hz = 30})
##
## func move(ship: Dictionary, controls: Dictionary) -> void:  # as the server's method does
##     ship.x += controls.dx * SPEED / 30
##
## func read_controls() -> Dictionary:
##     return {dx = Input.get_axis("ui_left", "ui_right")}
##
## func _process(_delta: float) -> void:
##     var ship: Variant = prediction.update()
##     if ship:
##         position.x = ship.x
## [/codeblock]

# docs/reference/netcode.md, "Prediction", specifies the algorithm. Times are in seconds.

const Constants := preload("constants.gd")
const Drift := preload("drift.gd")
const Inputs := preload("inputs.gd")
const Mixer := preload("mixer.gd")
const Timing := preload("timeline.gd").Timing
const BLEND_S := Constants.BLEND_S
const CATCH_UP_S := Constants.CATCH_UP_S
const OPTIONS := ["read", "hz", "key", "fields", "angles", "snap"]

## The server's entry after all pending inputs, without blending; null while the server has none.
var state: Variant

var _room: ConnServerRoom
var _inputs: Inputs
var _field: String
var _method: String
var _step: Callable
var _read: Callable
var _hz: float
var _key: Variant
var _snap: Variant
var _mixer: Mixer
var _drift: Drift  # null unless the server is in development mode
var _base: Variant  # the server's entry
var _controls: Variant
var _ahead: Variant  # `state` after the input loop's next step
var _fraction := 0.0  # how much of that step has elapsed
var _step_at := -INF
var _error_from: Variant
var _error_to: Variant
var _corrected_at := 0.0
var _usual := 0.0  # the distance of a step at full speed


func _init(
	room: ConnServerRoom, field: String, method: String, step: Callable, options: Dictionary
) -> void:
	_room = room
	_inputs = room._inputs
	_field = field
	_method = method
	_step = step
	_read = options.get("read", Callable())
	_hz = options.get("hz", room.tick_hz)
	_key = options.get("key")
	_snap = options.get("snap")
	_mixer = Mixer.new(field)
	_mixer.configure(options.get("angles", {}), options.get("fields"))
	if room._client._link.is_dev:
		_drift = Drift.new(method)
	_inputs.predicted_methods[method] = true
	_inputs.predicted.connect(_apply)
	_inputs.changed.connect(_reconcile)
	_reconcile(ConnServerShared.clock.call(), null, [])


## Call once per frame. Sends the inputs that are due, and returns the entry to draw; null while the
## server has no such entry.
func update() -> Variant:
	var now: float = ConnServerShared.clock.call()
	_inputs.expire(now)
	if _read.is_valid():
		_run_input_loop(now)
	return _draw(now)


## Ends the prediction and its input loop.
func stop() -> void:
	_read = Callable()
	if _inputs.changed.is_connected(_reconcile):
		_inputs.predicted.disconnect(_apply)
		_inputs.changed.disconnect(_reconcile)


## What is wrong with the arguments of [method ConnServerRoom.predict]; empty if nothing is.
static func _mistake(step: Callable, options: Dictionary, tick_hz: float) -> String:
	for name: Variant in options:
		if not str(name) in OPTIONS:
			return "there is no option `%s`; use %s" % [name, ", ".join(OPTIONS)]
	if not step.is_valid() or not options.get("read", step) is Callable:
		return "`step` and `read` must be functions; write their names without parentheses"
	var hz: Variant = options.get("hz", tick_hz)
	if not Mixer.is_number(hz) or ("read" in options and (hz <= 0 or hz > 1000)):
		return "`read` needs `hz`, the number of inputs per second (up to 1000)"
	return ""


func _run_input_loop(now: float) -> void:
	var drawn: Variant = _draw(now)
	var controls: Variant = _read.call()
	_controls = null if _inputs.is_stalled(now) else ConnServerShared._copy(controls)
	_look_ahead()
	_blend_from(drawn, now)
	if now - _step_at > CATCH_UP_S + 1 / _hz:  # no burst after the engine was suspended
		_step_at = now - 1 / _hz
	var elapsed := (now - _step_at) * _hz
	var due := floori(elapsed + 0.000001)
	if controls != null:
		for _count in due:
			_room.input(_method, controls)
	_step_at += due / _hz
	_fraction = elapsed - due


func _apply(input: Inputs.Pending) -> void:
	if input.method == _method and state != null:
		var next: Variant = _stepped(state, input.args)
		_usual = Mixer.usual_distance(_usual, _mixer.distance(state, next))
		state = next
		_look_ahead()


## Replays the pending inputs on the server's entry.
func _reconcile(now: float, timing: Timing, acked: Array[Inputs.Pending]) -> void:
	var drawn: Variant = _draw(now)
	var old_state: Variant = state
	var old_base: Variant = _base
	var path := [_field, _room.key if _key == null else _key]
	_base = ConnServerShared._copy(ConnServerShared._at(_room.shared, path))
	_mixer.observe(_base)
	state = _replayed(_base, _inputs.pending)
	_look_ahead()
	var is_timely := timing != null and timing.is_timely and old_base != null and _base != null
	var snaps: bool
	if _snap == null:
		var limit := Constants.FAR * _usual * maxi(1, acked.size())
		snaps = is_timely and _mixer.distance(old_base, _base) > limit
	else:
		snaps = _mixer.distance(old_state, state) > _snap
	_blend_from(null if snaps else drawn, now)
	if _drift and is_timely and acked.all(_is_predicted):
		var expected: Variant = _replayed(old_base, acked)
		_drift.compare(old_base, expected, _base, timing.end - timing.start, _field)


func _is_predicted(input: Inputs.Pending) -> bool:
	return input.is_predicted


func _replayed(entry: Variant, inputs: Array[Inputs.Pending]) -> Variant:
	for input in inputs:
		if entry != null and input.is_predicted and input.method == _method:
			entry = _stepped(entry, input.args)
	return entry


## The game's function either changes the copy that it gets, or returns the new entry.
func _stepped(entry: Variant, args: Dictionary) -> Variant:
	var next: Variant = ConnServerShared._copy(entry)
	var result: Variant = _step.call(next, args) if _step.is_valid() else null
	if typeof(result) == typeof(next) or (Mixer.is_number(result) and Mixer.is_number(next)):
		next = result
	_mixer.observe(next)
	return next


func _look_ahead() -> void:
	_ahead = state if _controls == null or state == null else _stepped(state, _controls)


func _goal() -> Variant:
	return _mixer.mix(_ahead, state, 1 - _fraction)


## Continues from [param drawn], whose difference from the goal fades out; null snaps to the goal.
func _blend_from(drawn: Variant, now: float) -> void:
	_error_from = _goal()
	_error_to = drawn
	_corrected_at = now


func _draw(now: float) -> Variant:
	return _mixer.shift(_goal(), _error_from, _error_to, exp((_corrected_at - now) / BLEND_S))
