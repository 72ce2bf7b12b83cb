class_name ConnServerEntity
extends RefCounted
## An entity of a [ConnServerWorld]. The object stays the same until the entity leaves the view.

const Heights := preload("heights.gd")
const Route := preload("route.gd")
const Trajectory := preload("trajectory.gd")
const WorldClock := preload("world_clock.gd")

## The entity's ID, which methods accept as a reference.
var id: String
## The name of its kind.
var kind: String
## Its public fields, and for the player's avatar also the private ones and [code]speed[/code]. They
## are updated in place. Numbers are floats.
var fields := {}
## Where to draw it in this frame, in tiles. The avatar is predicted, and others are slightly delayed.
var position: Vector2:
	get:
		return _trajectory.position(_drawn_at())
## Where to draw it in the scene of a 3D map. Over a gap, the entity keeps its last height.
var scene_position: Vector3:
	get:
		var elevation := _trajectory.elevation(_drawn_at())
		if not is_nan(elevation):
			var ground := _map.to_scene(position, elevation)
			# While a correction fades, the entity can be drawn beyond the edge of its floor.
			var is_there := ground.y > _map.origin.y and absf(ground.y - elevation) * 100 <= Heights.max_rise(_map)
			return ground if is_there else Vector3(ground.x, elevation, ground.z)
		var point := _map.to_scene(position)
		if point.y > _map.origin.y or not _map._has_heights:
			_ground_height = point.y - _map.origin.y
		return Vector3(point.x, _map.origin.y + _ground_height, point.z)
## Whether it is walking.
var moving: bool:
	get:
		return _trajectory.is_moving(_drawn_at())
## The direction of its current or last movement, in radians: 0 is right, and PI / 2 is down.
var direction: float:
	get:
		return _trajectory.direction(_drawn_at())

var _clock: WorldClock
var _map: ConnServerWorldMap
var _ground_height := 0.0
var _is_avatar := false
var _route: Route  # the newest from the server
var _trajectory: Trajectory
var _leaves_at := INF  # the local time at which its removal is shown


func _init(entity_id: String, clock: WorldClock) -> void:
	id = entity_id
	_clock = clock


func _drawn_at() -> float:
	return _clock.time if _is_avatar else _clock.render_time


## Returns whether any field has changed.
func _set_fields(names: Array, values: Array) -> bool:
	var previous := fields.duplicate()
	for index in names.size():
		fields[names[index]] = values[index]
	return fields != previous
