extends RefCounted
## Plays the scenarios of world_scenarios.py and the cases of slide_vectors.json, and returns the results.

const Connection := preload("res://addons/connserver/connection.gd")
const Link := preload("res://addons/connserver/link.gd")
const Slide := preload("res://addons/connserver/slide.gd")

var _time := 0.0
var _client: ConnServerClient
var _world: ConnServerWorld
var _unanswered := []
var _result := {}


func run() -> Dictionary:
	var real_clock := ConnServerShared.clock
	ConnServerShared.clock = func() -> float: return _time
	var scenarios: Array = _read("res://worlds.json").map(_play)
	ConnServerShared.clock = real_clock
	var slides: Dictionary = _read("res://slides.json")
	return {scenarios = scenarios, slides = slides.cases.map(_slide.bind(slides.rows))}


func _read(path: String) -> Variant:
	return JSON.parse_string(FileAccess.get_file_as_string(path))


func _slide(given: Dictionary, rows: Array) -> PackedFloat64Array:
	var area := Rect2i(0, 0, rows[0].length(), rows.size())
	var is_free := func(cell: Vector2i) -> bool: return area.has_point(cell) and rows[cell.y][cell.x] == "."
	return Slide.slide(is_free, given.x, given.y, Vector2i(given.dx, given.dy), given.distance)


func _play(steps: Array) -> Array:
	_world = null
	_client = ConnServerClient.new()
	_client.login_again = true
	_client._link = MemoryLink.new(_client, _client._session)
	_client._link.open(Link.Login.new("ann"), 1000000)
	var results := steps.map(_play_step)
	_client.free()
	return results


func _play_step(step: Dictionary) -> Dictionary:
	_time = step.get("at", _time)
	_result = {sent = [], asked = [], told = [], loaded = []}
	if _world:
		_world._upkeep_at = 0.0 if "upkeep" in step else INF
	_client._process(0)
	_act(step)
	_client._process(0)
	for message: Variant in _client._link._connection.sent:
		if message is Array:
			_result.sent.append(message)
			continue
		_unanswered.append(message)
		if "claim" in message:
			_result.claim = message.claim
		if not message.msg in ["time", "hello"]:
			_result.asked.append(message.msg)
	_client._link._connection.sent.clear()
	if "draw" in step:
		_result.draw = _draw()
	if "scene" in step:
		_result.scene = {}
		for id: String in _world.entities:
			var point := _world.entities[id].scene_position
			_result.scene[id] = [point.x, point.y, point.z]
	if "position" in step:
		_result.tile = _read_tile(Vector2i(step.position[0], step.position[1]))
	return _result


func _act(step: Dictionary) -> void:
	if "connect" in step:
		_unanswered.clear()
		_client._link._connect()
	elif "receive" in step:
		_client._link._connection.arrived.append(step.receive)
	elif "reply" in step:
		_reply(step.reply, step.fields)
	elif "join_world" in step:
		_join_world(step.join_world)
	elif "join" in step:
		_report(await _client.join(step.join), "joined", step.join)
	elif "call" in step:
		_report(await _world.call_method(step["call"]), "called", step["call"])
	elif "steer" in step:
		_world.steer(Vector2(step.steer[0], step.steer[1]))
	elif "walk_to" in step:
		_world.walk_to(Vector2(step.walk_to[0], step.walk_to[1]))
	elif "walk_to_scene" in step:
		var goal: Array = step.walk_to_scene
		_world.walk_to(Vector3(goal[0], goal[1], goal[2]))
	elif "input" in step:
		_world.input(step.input, step.args)
	elif "stop" in step:
		_world.stop()
	elif "leave" in step:
		_world.leave()


func _reply(method: String, fields: Dictionary) -> void:
	for request: Dictionary in _unanswered.duplicate():
		if request.msg == method:
			_unanswered.erase(request)
			var reply := fields.merged({msg = method, id = request.get("id"), status = 0.0})
			_client._link._connection.arrived.append(reply)


func _join_world(name: String) -> void:
	var joined := await _client.join_world(name)
	_report(joined, "joined", name)
	if joined.error or joined == _world:
		return
	_world = joined
	_world.map_changed.connect(func(map: ConnServerWorldMap) -> void: _tell("map", map.name))
	_world.entity_entered.connect(func(entity: ConnServerEntity) -> void: _tell("enter", entity.id))
	_world.entity_changed.connect(func(entity: ConnServerEntity) -> void: _tell("change", entity.id))
	_world.entity_left.connect(func(entity: ConnServerEntity) -> void: _tell("leave", entity.id))
	_world.event_received.connect(
		func(event: String, _id: String, _at: Vector2, _fields: Dictionary) -> void: _tell("event", event)
	)
	_world.state_changed.connect(func(state: Dictionary) -> void: _tell("state", state))
	_world.tracked_changed.connect(_tell_tracked)
	_world.left.connect(func(why: String) -> void: _tell("left", why))
	_world.chunk_loaded.connect(
		func(area: Rect2i) -> void: _result.loaded.append([area.position.x, area.position.y])
	)


func _report(outcome: RefCounted, type: String, name: String) -> void:
	_tell("failed" if outcome.error else type, outcome.error if outcome.error else name)


func _tell_tracked(tracked: Dictionary) -> void:
	var rows := {}
	for id: String in tracked:
		rows[id] = [tracked[id].map, tracked[id].instance, tracked[id].position.x, tracked[id].position.y]
	_tell("tracked", rows)


func _tell(type: String, value: Variant) -> void:
	_result.told.append([type, value])


func _draw() -> Dictionary:
	var drawn := {}
	for entity: ConnServerEntity in _world.entities.values():
		drawn[entity.id] = {
			x = entity.position.x,
			y = entity.position.y,
			moving = entity.moving,
			direction = entity.direction,
			fields = entity.fields.duplicate(),
		}
	return drawn


func _read_tile(cell: Vector2i) -> Variant:
	var id := _world.map.tile(0, cell)
	if id == ConnServerWorldMap.NOT_LOADED:
		return null
	return ["solid" if _world.map.is_solid(cell) else "free", id]


class MemoryConnection:
	extends Connection

	var arrived: Array[Dictionary] = []
	var sent := []

	func _init() -> void:
		pass

	func is_open() -> bool:
		return true

	func receive() -> Dictionary:
		return arrived.pop_front() if arrived else {}

	func _write(text: String) -> void:
		sent.append(JSON.parse_string(text))


class MemoryLink:
	extends Link

	func _connect() -> void:
		_set_state(State.CONNECTING)
		_heard()
		_connection = MemoryConnection.new()
