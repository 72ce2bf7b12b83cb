extends RefCounted
## A flat view of the floors around an avatar, for its prediction; see docs/reference/netcode.md, "Floors".
## A tile gets its level when it is first asked for.

const Heights := preload("heights.gd")
const Route := preload("route.gd")
const SIDES: Array[Vector2i] = [Vector2i.RIGHT, Vector2i.DOWN, Vector2i.LEFT, Vector2i.UP]

var _map: ConnServerWorldMap
var _levels: Dictionary[Vector2i, float] = {}  # 0 if the tile is not free
var _last: float


## Starts at the ground of a tile that is nearest to an elevation.
func _init(map: ConnServerWorldMap, cell: Vector2i, elevation: float) -> void:
	_map = map
	_last = (elevation - map.origin.y) * 100
	is_free(cell)


func is_free(cell: Vector2i) -> bool:
	if not cell in _levels:
		var around := SIDES.filter(func(side: Vector2i) -> bool: return _levels.get(cell + side, 0.0) != 0)
		var near := _levels[cell + around[0]] if around else _last
		var level := Heights.nearest(_map, cell, near)
		var is_open := not _map._is_solid_on(Heights.nearest_floor(_map, cell, near), cell)
		for side: Vector2i in around:
			is_open = is_open and Heights.linked(_map, cell, level, side) == _levels[cell + side]
		_levels[cell] = level if is_open else 0.0
		if is_open:
			_last = level
	return _levels[cell] != 0


## Gives a route over this sheet its elevations, sampled a tile apart.
func lift(route: Route, elevation: float) -> void:
	var n := _map.resolution
	var speed := route.numbers[1] / 100
	route.profile = [elevation * 100]
	for step in range(1, ceili((route.end - route.start) * speed * n) + 1):
		var time := route.start + step / speed / n
		var cell := Vector2i(floori(route.coordinate(time, 0) * n), floori(route.coordinate(time, 1) * n))
		if _levels.get(cell, 0.0):
			route.profile.append_array([step * 100.0 / n, _map.origin.y * 100 + _levels[cell]])
