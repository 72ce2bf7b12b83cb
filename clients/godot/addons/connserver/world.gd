class_name ConnServerWorld
extends RefCounted
## The client's view of a world, returned by [method ConnServerClient.join_world]. It survives border
## crossings, reconnects and failovers. Positions are in tiles, and y points down.
##
## [codeblock]
## var world := await client.join_world("realm")
## if world.error:
##     return show(world.reason)
## world.entity_entered.connect(_add_sprite)
## world.entity_left.connect(_remove_sprite)
## # In _process:
## world.steer(Input.get_vector("ui_left", "ui_right", "ui_up", "ui_down"))
## $Camera.position = world.me.position * TILE_PIXELS
## [/codeblock]
## Connect the signals before your next [code]await[/code]: [signal map_changed] and [signal
## entity_entered] then also report the map and the entities that are there already.

## The avatar is on another map or instance, or a reload has edited the map. Chunks that were loaded
## earlier are not reported again; see [method ConnServerWorldMap.is_loaded].
signal map_changed(map: ConnServerWorldMap)
## These tiles of the current map have loaded or changed: a chunk, or a single tile.
signal chunk_loaded(area: Rect2i)
## [member state] has changed. After the join, it is emitted unless that is empty.
signal state_changed(state: Dictionary)
## [member tracked] has changed. After the join, it is emitted unless that is empty.
signal tracked_changed(tracked: Dictionary)
## An entity has come into view.
signal entity_entered(entity: ConnServerEntity)
## An entity has a new route or new field values.
signal entity_changed(entity: ConnServerEntity)
## An entity has left the view, or was removed. It is delayed like the entity's movement.
signal entity_left(entity: ConnServerEntity)
## An entity, which may not be in view, has emitted an event. It is delayed like that entity's movement.
signal event_received(event: String, entity_id: String, position: Vector2, fields: Dictionary)
## The player is no longer in the world. The reason is [code]replaced[/code] if another device has
## taken the avatar over, and otherwise one of [signal ConnServerRoom.left].
signal left(why: String)

signal _settled  # the join has succeeded or failed

const AvatarInputs := preload("avatar_inputs.gd")
const Chunks := preload("chunks.gd")
const Constants := preload("constants.gd")
const Route := preload("route.gd")
const Trajectory := preload("trajectory.gd")
const WorldClock := preload("world_clock.gd")
const UPKEEP_S := Constants.UPKEEP_S

var name: String
## Why the join failed; empty on success. [code]reason[/code] is a human-readable explanation, and
## [code]code[/code] is chosen by the plugin.
var error := ""
var reason := ""
var code := ""
## The player's avatar, which is also in [member entities].
var me: ConnServerEntity
## The entities in view, by ID. Do not modify it.
var entities: Dictionary[String, ConnServerEntity] = {}
var map: ConnServerWorldMap
## The fields of the world-wide state, such as the time of day.
var state := {}
## The entities that the avatar tracks at any distance, by ID: dictionaries with [code]map[/code],
## [code]instance[/code] and [code]position[/code].
var tracked := {}
## The server time at which other entities are drawn: about two ticks and a round trip ago.
var render_time: float:
	get:
		return _clock.render_time

var _client: ConnServerClient
var _room: ConnServerRoom  # stands for the membership; null until the join has returned
var _inputs: AvatarInputs
var _chunks: Chunks
var _loads_chunks: bool
var _clock := WorldClock.new()
var _description := {}  # the `world` of the last full snapshot
var _epoch := -1
var _has_teleported := false  # the avatar has, since the last update
var _upkeep_at := 0.0
var _delayed: Array[Array] = []  # removals and events, as [local time at which it is due, Callable]


func _init(world_name: String, client: ConnServerClient, loads_chunks: bool) -> void:
	name = world_name
	_client = client
	_loads_chunks = loads_chunks
	_inputs = AvatarInputs.new(client)
	_chunks = Chunks.new(client, name)
	_chunks.loaded.connect(_on_chunk_loaded)


## Walks in a direction until the next call, at full speed; [constant Vector2.ZERO] stops. The movement
## is predicted. Only changes are sent, and slight ones less often, so you can call it on every frame.
func steer(direction: Vector2) -> void:
	if _inputs.hold(direction):
		_update()


## Walks to a point along a path that the server finds. Returns the input's number. The point is a
## [Vector2] of the map, or a [Vector3] in the scene of a 3D map, which also chooses the floor.
func walk_to(point: Variant) -> int:
	var on_map: Vector2 = map.from_scene(point) if point is Vector3 else point
	var args := {x = on_map.x, y = on_map.y}
	if point is Vector3 and map.floors:
		args.elevation = point.y
	_inputs.release(false)
	return input(AvatarInputs.WALK, args)


## Stops the avatar, whether it is steered or walking to a point.
func stop() -> void:
	_inputs.release(true)
	_update()


## Sends an input to a fast method of the avatar, and returns its number. While the client is
## reconnecting it is dropped, and the number is 0. A rejected input shows as a warning.
func input(method: String, args := {}) -> int:
	if _has_ended() or not _room._accepts_input(method, args, _inputs.zone):
		return 0
	return _inputs.send(method, args, render_time)


## Calls a method of the avatar. It runs exactly once, even if connections drop in the meantime.
func call_method(method: String, fields := {}) -> ConnServerReply:
	return await _room.call_method(method, fields)


func leave() -> ConnServerReply:
	return await _room.leave()


# --- for the client ---


func _join() -> void:
	var was_member: bool = name in _client._session.rooms and _client._session.rooms[name]._is_member
	var room := await _client.join(name, {chunks = _loads_chunks, floors = true})
	if not room.error and not me:
		if room._end_reason:
			room = ConnServerRoom._failed(name, _client, room._not_a_member("forbidden"))
		else:
			if not was_member:
				await room.leave()
			var mistake := "%s is a room, not a world: use join, or check the name" % name
			room = ConnServerRoom._failed(name, _client, ConnServerReply.failed("not_found", mistake))
	_room = room
	error = room.error
	reason = room.reason
	code = room.code
	if error:
		_client._session.worlds.erase(name)
	else:
		room.left.connect(_on_left)
	if error or _has_ended():
		_delayed.clear()
	else:
		_notify(map_changed, [map])
		if state:
			_notify(state_changed, [state])
		if tracked:
			_notify(tracked_changed, [tracked])
		for entity: ConnServerEntity in entities.values():
			_notify(entity_entered, [entity])
	_settled.emit()


func _on_left(why: String) -> void:
	_show_delayed(INF)
	# The bound argument keeps this world alive, even if an earlier handler joins it again.
	_client._session.deferred.append(_emit_left_of.bind(self, why))


static func _emit_left_of(world: ConnServerWorld, why: String) -> void:
	world.left.emit(why)


func _has_ended() -> bool:
	return _room != null and _room._end_reason != ""


## Prepares for a new connection, on which frames of any epoch are accepted.
func _restart(is_new_session: bool) -> void:
	_epoch = -1
	_inputs.zone = ""
	_chunks.restart()
	if is_new_session:
		_inputs.forget()


## Called on every frame.
func _step() -> void:
	if not me or _has_ended():
		return
	var now: float = ConnServerShared.clock.call()
	_show_delayed(now)
	if now < _upkeep_at:
		return _clock.advance(_client)
	_upkeep_at = now + UPKEEP_S
	_update()


## Applies a frame. Returns false if it is from a zone that the avatar has left.
func _receive(frame: Dictionary) -> bool:
	var is_full: bool = frame.get("all", false)
	if frame.epoch < _epoch if is_full else frame.room != _inputs.zone:
		return false
	_inputs.acknowledge(frame)
	var is_new_place := false
	if is_full:
		_epoch = int(frame.epoch)
		_inputs.any_angle = frame.world.get("any_angle", false)
		_inputs.redirect(frame.room)
		is_new_place = _describe(frame.world)
	_set_tiles(frame)
	_set_world_wide(frame, is_full)
	_clock.advance(_client)
	var now: float = ConnServerShared.clock.call()
	var due_at := now if is_new_place else now + (minf(frame.get("t", 0.0), _clock.time) - render_time)
	_remove_gone(frame, is_full, due_at)
	_show_delayed(now)
	_apply_rows(frame, is_full, is_new_place)
	for event: Array in frame.get("events", []):
		var arguments := [event[0], event[1], Vector2(event[2], event[3]) / 100, event[4]]
		if event[1] == me.id:
			_notify(event_received, arguments)
		else:
			_delayed.append([due_at, _notify.bind(event_received, arguments)])
			_show_delayed(now)
	_update(is_full)
	return true


## Takes the description of a full snapshot. Returns whether the avatar is on another map or instance.
func _describe(description: Dictionary) -> bool:
	_description = description
	_clock.hz = description.hz
	var described: Dictionary = description.map
	var is_new_place: bool = not map or described.name != map.name or described.instance != map.instance
	if is_new_place:
		_show_delayed(INF)
		_inputs.teleported()
	var editable: bool = described.get("editable", false)
	var layers := PackedStringArray(described.layers)
	var keeps_tiles := not is_new_place and editable == map.editable and layers == map.layers
	if not keeps_tiles or described.digest != map.digest:
		var chunks := map._chunks if keeps_tiles else Chunks.new(_client, name) if editable else _chunks
		map = ConnServerWorldMap.new(described, chunks)
		_notify(map_changed, [map])
	return is_new_place


func _set_tiles(frame: Dictionary) -> void:
	if "window" in frame:
		map._chunks.keep_window(frame.window)
	for patch: Array in frame.get("tiles", []):
		if map._chunks.apply_patch(patch):
			_notify(chunk_loaded, [Rect2i(patch[0], patch[1], patch[2], patch[2])])


## Takes a frame's `state` and `tracked`, which are empty if a full snapshot lacks them.
func _set_world_wide(frame: Dictionary, is_full: bool) -> void:
	if (is_full or "state" in frame) and frame.get("state", {}) != state:
		state = frame.get("state", {})
		_notify(state_changed, [state])
	if is_full or "tracked" in frame:
		var former := tracked
		tracked = {}
		for id: String in frame.get("tracked", {}):
			var row: Array = frame.tracked[id]
			tracked[id] = {map = row[0], instance = row[1], position = Vector2(row[2], row[3]) / 100}
		if tracked != former:
			_notify(tracked_changed, [tracked])


func _remove_gone(frame: Dictionary, is_full: bool, due_at: float) -> void:
	var avatar: String = frame.avatar if is_full else me.id
	var gone: Array = frame.get("gone", []).map(func(path: Array) -> String: return path[1])
	if is_full:
		var rows: Dictionary = frame["set"].get("near", {})
		gone = entities.keys().filter(func(id: String) -> bool: return not id in rows)
	for id: String in gone:
		if id != avatar and id in entities and entities[id]._leaves_at == INF:
			entities[id]._leaves_at = due_at
			_delayed.append([due_at, _remove.bind(entities[id], due_at)])


func _remove(entity: ConnServerEntity, due_at: float) -> void:
	if entity._leaves_at == due_at and entities.erase(entity.id):  # unless it has returned
		_notify(entity_left, [entity])


## Shows the removals and events that are due at this local time.
func _show_delayed(now: float) -> void:
	while _delayed and _delayed[0][0] <= now:
		_delayed.pop_front()[1].call()


func _apply_rows(frame: Dictionary, is_full: bool, is_new_place: bool) -> void:
	var values: Dictionary = frame.get("set", {})
	var rows: Dictionary = values.get("near", {}).duplicate()
	var avatar: String = frame.avatar if is_full else me.id
	var speed: Variant = me.fields.speed if me else null
	rows.erase(avatar)
	if "self" in values:
		rows[avatar] = values["self"]
	var changed: Array[ConnServerEntity] = []
	for id: String in rows:
		if _set_row(id, rows[id], id == avatar, is_new_place):
			changed.append(entities[id])
	var is_same_avatar := me == entities[avatar]
	me = entities[avatar]
	if "own" in values and me._set_fields(_description.own, values.own):
		if is_same_avatar and not me in changed:
			changed.append(me)
	if me.fields.speed != speed:
		_inputs.steer_again()
	for entity in changed:
		_notify(entity_changed, [entity])


## Returns whether an entity that was in view has changed.
func _set_row(id: String, row: Array, is_avatar: bool, is_new_place: bool) -> bool:
	var is_known := id in entities
	if not is_known:
		entities[id] = ConnServerEntity.new(id, _clock)
		_notify(entity_entered, [entities[id]])
	var entity := entities[id]
	var kind: Dictionary = _description.kinds[int(row[0])]
	var sent: Array = row[1]
	var profile := PackedFloat64Array(sent[-1] if sent.size() % 2 else [])
	var numbers := PackedFloat64Array(sent.slice(0, -1) if profile else sent)
	var is_placed := is_new_place or not is_known
	var is_new_route := is_placed or numbers != entity._route.numbers or profile != entity._route.profile
	entity.kind = kind.name
	entity._leaves_at = INF
	entity._is_avatar = is_avatar
	entity._map = map
	if is_new_route:
		var route := Route.new(numbers)
		route.profile = profile
		_set_route(entity, route, is_placed)
	return (entity._set_fields(kind.fields, row.slice(2)) or is_new_route) and is_known


## [param is_placed]: the entity's earlier routes, if any, were on another map.
func _set_route(entity: ConnServerEntity, route: Route, is_placed: bool) -> void:
	if is_placed:
		entity._trajectory = Trajectory.new(route)
	elif not entity._is_avatar:
		var from := maxf(route.start, render_time)
		entity._trajectory.add(route, from, render_time, route.is_teleport_from(entity._route))
	elif route.is_teleport_from(entity._route):
		_has_teleported = true
		_inputs.teleported()
	entity._route = route


## Sends the inputs that are due, predicts the avatar, and loads the chunks around it.
func _update(checks_chunks := true) -> void:
	if _has_ended():
		return
	_clock.advance(_client)
	_inputs.flush(_clock.time)
	var route := _inputs.predict(me._route, me.fields.speed, map)
	var drawn := me._trajectory.route
	if _has_teleported or route.numbers != drawn.numbers or route.profile != drawn.profile:
		me._trajectory.add(route, _clock.time, _clock.time, _has_teleported)
	_has_teleported = false
	if checks_chunks and _loads_chunks and not map.editable and _client.state == ConnServerClient.State.READY:
		_chunks.load_around(map, route.position(_clock.time), _description.sight)


func _on_chunk_loaded(digest: String, area: Rect2i) -> void:
	if digest == map.digest and not _has_ended():
		_notify(chunk_loaded, [area])
	_update()


## Emits a signal once the whole frame has been applied. Before the join returns, nothing listens.
func _notify(emitted: Signal, arguments: Array) -> void:
	if _room:
		_client._session.deferred.append(emitted.emit.bindv(arguments))
