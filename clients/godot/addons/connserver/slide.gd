extends RefCounted
## Sliding along walls, exactly as the server computes it; see docs/reference/netcode.md.


## Returns the points [x0, y0, x1, y1, …] in tiles. [param is_free] says whether a tile is walkable.
static func slide(
	is_free: Callable, x: float, y: float, direction: Vector2i, distance: float
) -> PackedFloat64Array:
	if not is_free.call(Vector2i(floori(x), floori(y))):
		return PackedFloat64Array([x, y])
	var point := Vector2i(_hundredths(x), _hundredths(y))
	var budget := floori(distance * 100000 + 0.5)
	var points := PackedFloat64Array([point.x / 100.0, point.y / 100.0])
	var heading := Vector2i.ZERO
	while true:
		var free := _free_steps(is_free, point, direction)
		var is_diagonal := free.x > 0 and free.y > 0
		var cost := 1415 if is_diagonal else 1000
		@warning_ignore("integer_division")
		var steps := mini(mini(free.x, free.y) if is_diagonal else free.x + free.y, budget / cost)
		if steps <= 0:
			break
		budget -= steps * cost
		var move := direction * free.sign()
		point += move * steps
		if move == heading:  # extend the last leg
			points.resize(points.size() - 2)
		heading = move
		points.append_array([point.x / 100.0, point.y / 100.0])
	return points


## Rounds a coordinate without leaving its tile.
static func _hundredths(coordinate: float) -> int:
	return mini(floori(coordinate * 100 + 0.5), floori(coordinate) * 100 + 99)


## How far the point can move along each axis before the tiles must be checked again.
static func _free_steps(is_free: Callable, point: Vector2i, direction: Vector2i) -> Vector2i:
	@warning_ignore("integer_division")
	var cell := point / 100
	var is_open_x: bool = is_free.call(cell + Vector2i(direction.x, 0))
	var is_open_y: bool = is_free.call(cell + Vector2i(0, direction.y))
	if is_open_x and is_open_y and not is_free.call(cell + direction):  # pass a corner on its nearer side
		is_open_x = _steps(point.x, direction.x, true) <= _steps(point.y, direction.y, true)
		is_open_y = not is_open_x
	return Vector2i(_steps(point.x, direction.x, is_open_x), _steps(point.y, direction.y, is_open_y))


## The steps along one axis into the next tile if that is open, otherwise to 0.25 tiles before it.
static func _steps(position: int, direction: int, is_open: bool) -> int:
	var in_tile := position % 100
	if direction > 0:
		return 100 - in_tile if is_open else maxi(0, 75 - in_tile)
	if direction < 0:
		return in_tile + 1 if is_open else maxi(0, in_tile - 25)
	return 0
