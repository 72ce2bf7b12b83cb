extends RefCounted
## The ground of a 3D map; see docs/reference/netcode.md, "Scene positions" and "Floors". A level is a
## height above the map's origin in hundredths, and 0 is no ground.


## The height above the map's origin at a point in tiles, on the floor that is nearest to a level.
## It is 0 if there is no ground, or it has not loaded.
static func at(map: ConnServerWorldMap, point: Vector2, near: float) -> float:
	var cell := Vector2i(point.floor())
	var own := nearest(map, cell, near) if map.is_loaded(cell) else 0.0
	if not own:
		return 0
	var offset := point - point.floor() - Vector2(0.5, 0.5)
	var across := Vector2i(int(signf(offset.x)), 0)
	var down := Vector2i(0, int(signf(offset.y)))
	var ids := Vector4(own, _beside(map, cell, own, across), _beside(map, cell, own, down), 0)
	ids.w = _beside(map, cell + across, ids.y, down) if ids.y else _beside(map, cell + down, ids.z, across)
	var u := absf(offset.x)
	var v := absf(offset.y)
	var weights := Vector4((1 - u) * (1 - v), u * (1 - v), (1 - u) * v, u * v)
	return weights.dot(ids) / weights.dot(ids.sign()) / 100


## The number of the floor in a tile that is nearest to a level, and the lower one in a tie.
static func nearest_floor(map: ConnServerWorldMap, cell: Vector2i, near: float) -> int:
	var number := 0
	while number + 1 < map.floors:
		var above := map.tile(2 * number + 2, cell)
		if above <= 0 or 2 * near <= above + map.tile(2 * number, cell):
			break
		number += 1
	return number


## The level of that floor. Until the tile has loaded, it is [param near].
static func nearest(map: ConnServerWorldMap, cell: Vector2i, near: float) -> float:
	var level := map.tile(2 * nearest_floor(map, cell, near), cell)
	return near if level == ConnServerWorldMap.NOT_LOADED else float(level)


## The level at which the ground of a tile continues on one side.
static func linked(map: ConnServerWorldMap, cell: Vector2i, level: float, side: Vector2i) -> float:
	var other := nearest(map, cell + side, level)
	return other if absf(other - level) <= max_rise(map) and nearest(map, cell, other) == level else 0.0


static func max_rise(map: ConnServerWorldMap) -> float:
	return 50 + 175.0 / map.resolution


static func _beside(map: ConnServerWorldMap, cell: Vector2i, level: float, side: Vector2i) -> float:
	if not level or not map.is_loaded(cell + side):
		return 0
	return linked(map, cell, level, side) if map.floors else float(map.tile(0, cell + side))
