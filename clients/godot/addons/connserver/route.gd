extends RefCounted
## A polyline that is walked at constant speed; see docs/reference/netcode.md, "Routes". The
## arithmetic is the server's, in the same order and with 64-bit floats, which a Vector2 does not
## have.

const Constants := preload("constants.gd")

## The route as it is sent: [start, speed, x0, y0, x1, y1, …].
var numbers: PackedFloat64Array
## On a map with floors, the list that follows: [e0, d1, e1, …].
var profile := PackedFloat64Array()
var start: float
var end: float

var _leg_ends := PackedFloat64Array()
var _points := PackedFloat64Array()  # x and y of each leg's end point
var _velocities := PackedFloat64Array()  # x and y for each leg


func _init(sent: PackedFloat64Array) -> void:
	numbers = sent
	start = sent[0] / 1000
	end = start
	var speed := sent[1] / 100
	var x := sent[2] / 100
	var y := sent[3] / 100
	for index in range(4, sent.size() if speed else 0, 2):
		var dx := sent[index] / 100 - x
		var dy := sent[index + 1] / 100 - y
		var duration := sqrt(dx * dx + dy * dy) / speed
		if duration == 0:
			continue
		x = sent[index] / 100
		y = sent[index + 1] / 100
		end += duration
		_leg_ends.append(end)
		_points.append_array([x, y])
		_velocities.append_array([dx / duration, dy / duration])


## The exact x (axis 0) or y (axis 1) at a time.
func coordinate(time: float, axis: int) -> float:
	if time <= start or _leg_ends.is_empty():
		return numbers[2 + axis] / 100
	var leg := _leg_at(time)
	return _points[2 * leg + axis] - _velocities[2 * leg + axis] * maxf(0, _leg_ends[leg] - time)


func position(time: float) -> Vector2:
	return Vector2(coordinate(time, 0), coordinate(time, 1))


## The y in the scene, or NAN on a map without floors.
func elevation(time: float) -> float:
	var walked := (clampf(time, start, end) - start) * numbers[1]
	var before := 0.0
	for index in range(1, profile.size(), 2):
		if profile[index] > walked:
			return remap(walked, before, profile[index], profile[index - 1], profile[index + 1]) / 100
		before = profile[index]
	return profile[-1] / 100 if profile else NAN


## The direction of the current or last leg, or [param otherwise] if there are no legs.
func direction(time: float, otherwise: float) -> float:
	if _leg_ends.is_empty():
		return otherwise
	var leg := _leg_at(time)
	return atan2(_velocities[2 * leg + 1], _velocities[2 * leg])


## Whether this route starts far from where the [param previous] one was then. An older route is a
## failover's rollback, not a teleport.
func is_teleport_from(previous: RefCounted) -> bool:
	return (
		start >= previous.start
		and position(start).distance_to(previous.position(start)) > Constants.TELEPORT_TILES
	)


func _leg_at(time: float) -> int:
	return mini(_leg_ends.bsearch(time, false), _leg_ends.size() - 1)
