extends RefCounted
## Sliding along walls, exactly as the server computes it; see docs/reference/netcode.md.

const Staircases := preload("staircases.gd")


## Returns the points [x0, y0, x1, y1, …] in tiles. [param is_free] says whether a tile is walkable.
static func slide(
	is_free: Callable, x: float, y: float, direction: Vector2i, distance: float
) -> PackedFloat64Array:
	if not is_free.call(Vector2i(floori(x), floori(y))):
		return PackedFloat64Array([x, y])
	var budget := floori(distance * 100000 + 0.5)
	var corners: Array[int] = []
	var points := _walk(is_free, Vector2i(_hundredths(x), _hundredths(y)), direction, budget, corners)
	if corners:
		@warning_ignore("integer_division")
		points = Staircases.shorten(Staircases.straighten(is_free, points, corners), budget / 1000)
	var route := PackedFloat64Array()
	for index in points.size():
		if index == 0 or points[index] != points[index - 1]:
			route.append_array([points[index].x / 100.0, points[index].y / 100.0])
	return route


## Rounds a coordinate without leaving its tile.
static func _hundredths(coordinate: float) -> int:
	return mini(floori(coordinate * 100 + 0.5), floori(coordinate) * 100 + 99)


## Goes from tile to tile. Adds the indexes of the points at the outer corners of steps to [param corners].
static func _walk(
	is_free: Callable, point: Vector2i, direction: Vector2i, budget: int, corners: Array[int]
) -> Array[Vector2i]:
	var signs := direction.sign()
	var sizes := direction.abs()
	var longer := maxi(sizes.x, sizes.y)
	var aheads: Array[Vector2i] = [Vector2i(signs.x, 0), Vector2i(0, signs.y)]
	var points: Array[Vector2i] = []
	var leg := -Vector2i.ONE  # 1 for each axis along which the current leg moves
	var carries := Vector2i.ZERO
	while budget >= 1000:
		var cell := Staircases.cell_of(point)
		var exits := Vector2i(_to_next_tile(point.x, signs.x), _to_next_tile(point.y, signs.y))
		var walls: Array[bool] = [not is_free.call(cell + aheads[0]), not is_free.call(cell + aheads[1])]
		var closed := walls
		if not (true in walls or is_free.call(cell + signs)):  # pass a corner on the side that comes first
			var leaves_by_x := exits.x * sizes.y <= exits.y * sizes.x
			closed = [not leaves_by_x, leaves_by_x]
		var rooms := exits
		for axis in 2:
			if closed[axis]:
				rooms[axis] = maxi(0, exits[axis] - (25 if signs[axis] > 0 else 26))

		var around: Array[Vector2i] = []
		var is_head_on := false
		for axis in 2:
			if longer > 1 and walls[axis] and rooms[axis] == 0:
				if not around:
					around = Staircases.way_around_step(is_free, point, aheads[axis], direction)
				is_head_on = is_head_on or not Staircases.leads_along(aheads[1 - axis], direction)
		if around:
			if not corners:
				budget += (budget >> 1) + 200000  # because straightening shortens the route
			corners.append(points.size() + 1)
			points.append_array([point, around[0]])
			budget -= 1000 * (absi(around[1].x - point.x) + absi(around[1].y - point.y))
			point = around[1]
			leg = -Vector2i.ONE
			continue
		var is_slanted := rooms.x > 0 and rooms.y > 0
		var cost := ceili(1000 * sqrt(direction.length_squared()) / longer) if is_slanted else 1000
		if is_head_on or rooms == Vector2i.ZERO or budget < cost:
			break

		var is_new_leg := rooms.sign() != leg
		# Rounding could move a shallow leg into a solid tile of the row or column that it has just left.
		for axis in 2:
			if not is_new_leg and 3 * sizes[axis] < longer and exits[axis] > 92:
				var has_left := Staircases.cell_of(points[-1])[axis] != cell[axis]
				is_new_leg = has_left and not is_free.call(cell - aheads[axis] + aheads[1 - axis])
		if is_new_leg:
			points.append(point)
			leg = rooms.sign()
			carries = Vector2i.ZERO
		var rates := sizes if is_slanted else leg * longer
		@warning_ignore("integer_division")
		var count := budget / cost
		for axis in 2:
			if rates[axis]:
				count = mini(count, ceili(float(rooms[axis] * longer - carries[axis]) / rates[axis]))
		budget -= count * cost
		carries += rates * count
		@warning_ignore("integer_division")
		point += signs * (carries / longer)
		carries %= longer
	points.append(point)
	return points


static func _to_next_tile(position: int, direction: int) -> int:
	if direction == 0:
		return 0
	return 100 - position % 100 if direction > 0 else position % 100 + 1
