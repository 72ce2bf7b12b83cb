extends RefCounted
## The routes of one entity as they are drawn, each from its own time and with an error that fades;
## see docs/reference/netcode.md, "Drawing an entity".

const Constants := preload("constants.gd")
const Route := preload("route.gd")

## The newest route.
var route: Route:
	get:
		return _segments[-1].route

var _segments: Array[Segment] = [Segment.new()]


func _init(first: Route) -> void:
	_segments[0].route = first


func position(time: float) -> Vector2:
	var segment := _segments[_index_at(time)]
	var weight := exp(minf(0, segment.from - time) / Constants.BLEND_S)
	return segment.route.position(time) + segment.error * weight


func elevation(time: float) -> float:
	return _segments[_index_at(time)].route.elevation(time)


func direction(time: float) -> float:
	var segment := _segments[_index_at(time)]
	return segment.route.direction(time, segment.direction)


func is_moving(time: float) -> bool:
	var current := _segments[_index_at(time)].route
	return time >= current.start and time < current.end


## Continues with a route at the time [param from]. [param time] is being drawn.
func add(next: Route, from: float, time: float, is_teleport: bool) -> void:
	var segment := Segment.new()
	segment.route = next
	segment.from = from
	segment.direction = direction(from)
	var error := position(from) - next.position(from)
	if not is_teleport and error.length() <= Constants.MAX_BLEND_TILES:
		segment.error = error
	_segments = _segments.slice(_index_at(time))
	while _segments and _segments[-1].from >= from:
		_segments.pop_back()
	_segments.append(segment)


func _index_at(time: float) -> int:
	var index := _segments.size() - 1
	while index > 0 and _segments[index].from > time:
		index -= 1
	return index


class Segment:
	extends RefCounted

	var route: Route
	var from := -INF
	var error := Vector2.ZERO
	var direction := 0.0  # for a route without legs
