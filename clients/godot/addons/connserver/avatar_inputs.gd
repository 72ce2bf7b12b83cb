extends RefCounted
## The inputs of an avatar and their prediction; see docs/reference/netcode.md, "Avatar inputs" and
## "Predicting the avatar". Times are in seconds.

const Constants := preload("constants.gd")
const Route := preload("route.gd")
const Slide := preload("slide.gd")
const STEER := "avatar.steer"
const WALK := "avatar.walk"

## Where inputs go; empty until the connection's first full snapshot.
var zone := ""
## Whether the zone takes headings.
var any_angle := false

var _client: ConnServerClient
var _number := 0
var _ack := 0
var _move: Pending  # the last steer or walk; its number is 0 if it was dropped or lost
var _pending: Array[Pending] = []
var _needs_resend := false
var _held := Vector2i.ZERO  # the heading that the player holds
var _steered := Vector2i.ZERO  # that of the last steer
var _needs_steer := false
var _steered_at := -INF


func _init(client: ConnServerClient) -> void:
	_client = client


## Returns the input's number, or 0 if it was dropped. [param time] is a server time.
func send(method: String, args: Dictionary, time: float) -> int:
	var input := Pending.new()
	input.method = method
	input.args = args.duplicate(true)
	input.time = roundf(time * 1000) / 1000
	input.sent_at = ConnServerShared.clock.call()
	if method in [STEER, WALK]:
		_move = input
	if not _is_open():
		return 0
	_resend()
	_number += 1
	input.number = _number
	_pending.append(input)
	_write(input)
	return _number


## Holds the direction of a vector. Returns whether a steer is due for it.
func hold(vector: Vector2) -> bool:
	var longer := maxf(absf(vector.x), absf(vector.y))
	_held = Vector2i.ZERO
	if vector.is_finite() and longer > 0:
		_held.x = floori(vector.x / longer * Constants.HEADING_SCALE + 0.5)
		_held.y = floori(vector.y / longer * Constants.HEADING_SCALE + 0.5)
	return _is_turn_due()


## Forgets the held direction, with or without stopping the avatar.
func release(stops: bool) -> void:
	_held = Vector2i.ZERO
	_steered = Vector2i.ZERO
	_needs_steer = stops


## Call it when the avatar's route may no longer follow the held direction.
func steer_again() -> void:
	_needs_steer = _needs_steer or _held != Vector2i.ZERO


## Call it when the avatar has left the place that its player last clicked on.
func teleported() -> void:
	if _move and _move.method == WALK:
		_move = null
	steer_again()


## Forgets the inputs of an earlier session, whose acknowledgements have ended with it.
func forget() -> void:
	_pending.clear()
	_move = null


## Takes a frame's `ack`, which a failover can lower, and its `lost`.
func acknowledge(frame: Dictionary) -> void:
	_ack = int(frame.get("ack", 0 if frame.get("all") else _ack))
	_number = maxi(_number, _ack)
	while _pending and _pending[0].number <= _ack:
		_pending.pop_front()
	if _move and "lost" in frame and _move.number >= frame.lost[0] and _move.number <= frame.lost[1]:
		_move.number = 0


## Handles a full snapshot. Its zone may lack the inputs that went elsewhere.
func redirect(to_zone: String) -> void:
	zone = to_zone
	_needs_resend = true
	steer_again()


## Forgets the inputs that must have been lost, and sends what is due. [param time] is the server's.
func flush(time: float) -> void:
	var now: float = ConnServerShared.clock.call()
	while _pending and now - _pending[0].sent_at > Constants.PENDING_S:
		_pending.pop_front()
	var is_steer := _move != null and _move.method == STEER
	var is_pending := _move != null and _move in _pending
	var is_lost := _move != null and not is_pending and (_move.number == 0 or _move.number > _ack)
	_needs_steer = _needs_steer or (is_steer and is_lost) or _is_turn_due()
	# While a steer is unacknowledged, as in a failover, repeating it would only add movement to take back.
	if not (is_steer and is_pending) and now - _steered_at >= Constants.STEER_REPEAT_S:
		steer_again()
	if not _is_open():
		return
	_resend()
	if _needs_steer:
		var direction := _direction(_held)
		send(STEER, {dx = direction.x, dy = direction.y}, time)
		_steered = _held
		_needs_steer = false
		_steered_at = now
	elif is_lost:
		send(WALK, _move.args, _move.time)


## The route that the server will have made of [param route] after the pending inputs.
func predict(route: Route, speed: float, map: ConnServerWorldMap) -> Route:
	var is_free := func(cell: Vector2i) -> bool: return not map.is_solid(cell)
	for input in _pending:
		if input.method != STEER:
			continue
		var start := maxf(input.time, route.start)
		var direction := Vector2i(input.args.get("dx", 0), input.args.get("dy", 0))
		var n := map.resolution
		var x := _departure(route.coordinate(start, 0), direction, n)
		var y := _departure(route.coordinate(start, 1), direction, n)
		var numbers := PackedFloat64Array([roundf(start * 1000), roundf(speed * 100)])
		for coordinate in Slide.slide(is_free, x * n, y * n, direction, speed * Constants.STEER_S * n):
			numbers.append(_hundredths(coordinate / n))
		route = Route.new(numbers)
	return route


## What the zone takes for a heading: itself, or the nearest of eight directions.
func _direction(heading: Vector2i) -> Vector2i:
	return heading if any_angle else Vector2i(_axis(heading.x, heading.y), _axis(heading.y, heading.x))


## A slight turn waits, so that a stick or a camera does not send a steer on every frame.
func _is_turn_due() -> bool:
	var change := (_direction(_held) - _direction(_steered)).abs()
	var turn := maxi(change.x, change.y)
	if turn == 0 or not any_angle:
		return turn > 0
	var now: float = ConnServerShared.clock.call()
	return turn >= Constants.SHARP_TURN or turn * (now - _steered_at) >= Constants.TURN_LAG


func _is_open() -> bool:
	return zone != "" and _client.state == ConnServerClient.State.READY


func _resend() -> void:
	if _needs_resend:
		_needs_resend = false
		for input in _pending:
			_write(input)


func _write(input: Pending) -> void:
	_client._link.send_input([zone, input.number, input.method, input.args, input.time])


static func _axis(along: float, across: float) -> int:
	return int(signf(along)) if absf(along) > Constants.DIAGONAL_RATIO * absf(across) else 0


## Rounds down, except that a heading starts at the nearest hundredth unless that is in the next tile.
static func _departure(coordinate: float, direction: Vector2i, resolution: int) -> float:
	var below := _hundredths(coordinate)
	var is_nearer_above := direction != direction.sign() and coordinate * 100 - below >= 0.5
	return (below + 1 if is_nearer_above and int(below + 1) * resolution % 100 != 0 else below) / 100


static func _hundredths(coordinate: float) -> float:
	return floorf(coordinate * 100 + 0.000001)


class Pending:
	extends RefCounted

	var number: int
	var method: String
	var args: Dictionary
	var time: float  # on the server's clock
	var sent_at: float  # on the local clock
