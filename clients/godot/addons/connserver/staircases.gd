extends RefCounted
## Slanted walls, which are staircases on a grid; see docs/reference/netcode.md, "Sliding along walls".
## Points are in hundredths of a tile.

const MAX_STEP_TILES := 8
const LEAD := 300
const MAX_SHORTCUT := 1600
const MAX_DEVIATION := 150
const CLEARANCE := 6


static func cell_of(point: Vector2i) -> Vector2i:
	@warning_ignore("integer_division")
	return point / 100


## Whether a direction is within about 68° of a wall's.
static func leads_along(wall: Vector2i, direction: Vector2i) -> bool:
	var dot := wall.x * direction.x + wall.y * direction.y
	return dot > 0 and 7 * dot * dot > wall.length_squared() * direction.length_squared()


## If the solid tile [param ahead] is in a step that the direction leads along, returns two points around
## its corner, and otherwise none.
static func way_around_step(
	is_free: Callable, point: Vector2i, ahead: Vector2i, direction: Vector2i
) -> Array[Vector2i]:
	var cell := cell_of(point)
	var side := Vector2i(ahead.y, ahead.x)
	if _face_tiles(is_free, cell, ahead, side) < 0:
		side = -side
	var outer := _face_tiles(is_free, cell, ahead, side)
	var inner := _face_tiles(is_free, cell, ahead, -side)
	var width := outer - inner - 1
	if outer < 0 or inner > 0 or width > MAX_STEP_TILES:
		return []
	if width == 1 and _is_tile_against_wall(is_free, cell + ahead, ahead, side):
		return []
	cell += side * outer
	var depth := 1
	while depth < MAX_STEP_TILES and is_free.call(cell + ahead * (depth + 1)):
		depth += 1
	if mini(width, depth) > 1 or not leads_along(ahead * depth + side * width, direction):
		return []
	var axis := 0 if ahead.x else 1
	var corner := cell * 100 + Vector2i(50, 50) - side * 25
	var beyond := corner
	corner[axis] = point[axis]
	beyond[axis] = cell[axis] * 100 + (100 if ahead[axis] > 0 else -1)
	return [corner, beyond]


## Replaces the zigzag along steps with shortcuts. [param corners] are the indexes of their outer corners.
static func straighten(is_free: Callable, points: Array[Vector2i], corners: Array[int]) -> Array[Vector2i]:
	var approach: Array[Vector2i] = points.slice(0, corners[0])
	approach.reverse()
	var lead := shorten(approach, LEAD)
	var index := corners[0] - lead.size()
	var route: Array[Vector2i] = points.slice(0, index + 1)
	route.append(lead[-1])
	while index < points.size() - 1:
		index += 1
		for number in range(corners.size() - 1, -1, -1):
			if corners[number] > index and _is_shortcut(is_free, route[-1], points, index, corners[number]):
				index = corners[number]
				break
		route.append(points[index])
	return route


## Returns the first part of a route, of at most [param length].
static func shorten(points: Array[Vector2i], length: int) -> Array[Vector2i]:
	var route: Array[Vector2i] = [points[0]]
	for index in range(1, points.size()):
		var move := points[index] - route[-1]
		var leg := ceili(sqrt(move.length_squared()))
		if leg > length:
			@warning_ignore("integer_division")
			route.append(route[-1] + Vector2i(move.x * length / leg, move.y * length / leg))
			break
		route.append(points[index])
		length -= leg
	return route


## The tiles of a face from a cell to one side: positive if it ends at an outer corner, else negative.
static func _face_tiles(is_free: Callable, cell: Vector2i, ahead: Vector2i, side: Vector2i) -> int:
	var count := 1
	while count <= MAX_STEP_TILES and is_free.call(cell + side * count):
		if is_free.call(cell + side * count + ahead):
			return count
		count += 1
	return -count


## Whether a cell is one tile against a straight wall, such as a chest that the player walks up to.
static func _is_tile_against_wall(is_free: Callable, cell: Vector2i, ahead: Vector2i, side: Vector2i) -> bool:
	for count in range(-3, 4):
		if is_free.call(cell + ahead * count - side):
			return false
	return is_free.call(cell + ahead)


## Whether a straight leg to the point [param last] can replace those from [param first] on.
static func _is_shortcut(
	is_free: Callable, start: Vector2i, points: Array[Vector2i], first: int, last: int
) -> bool:
	var move := points[last] - start
	var longer := maxi(absi(move.x), absi(move.y))
	if longer > MAX_SHORTCUT:
		return false
	for index in range(first, last):
		if _offset(move, points[index] - start) > MAX_DEVIATION * longer:
			return false
	var reach := (50 + CLEARANCE) * (absi(move.x) + absi(move.y))
	var from := cell_of(start)
	var to := cell_of(points[last])
	for j in range(mini(from.y, to.y), maxi(from.y, to.y) + 1):
		for i in range(mini(from.x, to.x), maxi(from.x, to.x) + 1):
			var center := Vector2i(i * 100 + 50, j * 100 + 50)
			if _offset(move, center - start) <= reach and not is_free.call(Vector2i(i, j)):
				return false
	return true


static func _offset(move: Vector2i, point: Vector2i) -> int:
	return absi(move.x * point.y - move.y * point.x)
