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

var _client: ConnServerClient
var _number := 0
var _ack := 0
var _move: Pending  # the last steer or walk; its number is 0 if it was dropped or lost
var _pending: Array[Pending] = []
var _needs_resend := false
var _held := Vector2i.ZERO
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


## Holds the nearest of the eight directions. Returns whether that is a change.
func hold(direction: Vector2) -> bool:
	var nearest := Vector2i(_axis(direction.x, direction.y), _axis(direction.y, direction.x))
	if nearest == _held:
		return false
	_held = nearest
	_needs_steer = true
	return true


## Forgets the held direction, with or without stopping the avatar.
func release(stops: bool) -> void:
	_held = Vector2i.ZERO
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
	_needs_steer = _needs_steer or (is_steer and is_lost)
	# While a steer is unacknowledged, as in a failover, repeating it would only add movement to take back.
	if not (is_steer and is_pending) and now - _steered_at >= Constants.STEER_REPEAT_S:
		steer_again()
	if not _is_open():
		return
	_resend()
	if _needs_steer:
		send(STEER, {dx = _held.x, dy = _held.y}, time)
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
		var x := _hundredths(route.coordinate(start, 0)) / 100
		var y := _hundredths(route.coordinate(start, 1)) / 100
		var direction := Vector2i(input.args.get("dx", 0), input.args.get("dy", 0)).sign()
		var numbers := PackedFloat64Array([roundf(start * 1000), roundf(speed * 100)])
		var n := map.resolution
		for coordinate in Slide.slide(is_free, x * n, y * n, direction, speed * Constants.STEER_S * n):
			numbers.append(_hundredths(coordinate / n))
		route = Route.new(numbers)
	return route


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


static func _hundredths(coordinate: float) -> float:
	return floorf(coordinate * 100 + 0.000001)


class Pending:
	extends RefCounted

	var number: int
	var method: String
	var args: Dictionary
	var time: float  # on the server's clock
	var sent_at: float  # on the local clock
