extends RefCounted
## Runs the scenarios of netcode_vectors.json without a network, and returns the results of each step.

const Clock := preload("res://addons/connserver/clock.gd")
const Link := preload("res://addons/connserver/link.gd")

var _step: Dictionary
var _link: RecordingLink
var _prediction: ConnServerPrediction


func run() -> Dictionary:
	var vectors: Dictionary = JSON.parse_string(FileAccess.get_file_as_string("res://vectors.json"))
	var real_clock := ConnServerShared.clock
	ConnServerShared.clock = func() -> float: return _step.at
	var results := {clock = vectors.clock.map(_run_clock), rooms = vectors.rooms.map(_run_room)}
	ConnServerShared.clock = real_clock
	return results


func _run_clock(scenario: Dictionary) -> Array:
	var clock := Clock.new()
	var results := []
	for step: Dictionary in scenario.steps:
		if "sent_at" in step:
			clock.sample(step.sent_at, step.time, step.at)
		results.append({} if "sent_at" in step else {now = clock.read(step.at), rtt = clock.rtt})
	return results


func _run_room(scenario: Dictionary) -> Array:
	var client := ConnServerClient.new()
	_link = RecordingLink.new(client, client._session)
	_link.is_dev = true
	client._link = _link
	var results: Array = scenario.steps.map(_run_step.bind(client._session.room("match:a")))
	client.free()
	return results


func _run_step(step: Dictionary, room: ConnServerRoom) -> Dictionary:
	_step = step
	var options: Dictionary = step.get("options", {}).duplicate()
	if "receive" in step:
		_link._received(step.receive)
	elif "smooth" in step:
		var entries := room.smooth(
			step.smooth, options.get("angles", {}), options.get("fields"), options.get("snap")
		)
		return {expect = entries, render_time = room.render_time}
	elif "predict" in step:
		options.erase("method")
		if "hz" in options:
			options.read = func() -> Variant: return _step.get("controls")
		_prediction = room.predict(step.predict, step.options.method, _move, options)
	elif "input" in step:
		return {number = room.input(step.input, step.args), render_time = _link.frames[-1][4]}
	else:
		return {
			expect = _prediction.update(),
			state = _prediction.state,
			sent = _link.frames.size(),
			warnings = int(_prediction._drift.has_warned),
		}
	return {}


func _move(entry: Dictionary, args: Dictionary) -> void:
	entry.x += args.dx


class RecordingLink:
	extends Link

	var frames := []

	func send_input(frame: Variant) -> void:
		frames.append(frame)
