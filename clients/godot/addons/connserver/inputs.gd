extends RefCounted
## The inputs of one client to one room: numbering, acknowledgements, and the fallback to calls; see
## docs/reference/netcode.md, "Inputs". An input is never queued or resent. Times are in seconds.

## An input was sent that predictions of its method should apply.
signal predicted(input: Pending)
## The server's state or the pending inputs have changed. [param timing] is null without a message.
signal changed(now: float, timing: Timeline.Timing, acked: Array[Pending])

const Constants := preload("constants.gd")
const Timeline := preload("timeline.gd")
const TRANSIENT_ERRORS := ["unavailable", "overloaded", "timeout"]  # the input is simply lost

## The number of the last input that the server has acknowledged.
var ack := 0
## The number of the last input that was sent.
var number := 0
## The methods whose inputs are kept in [member pending], as keys.
var predicted_methods := {}
## The unacknowledged inputs that a prediction may replay.
var pending: Array[Pending] = []

var _room: String
var _timeline: Timeline
var _is_open := false  # the room's whole state has arrived on this connection
var _streamed := []  # the methods that accept inputs
var _calls := {}  # id → number of an input that is in flight as a call
var _acked_at := 0.0
var _warned := {}


func _init(room: String, timeline: Timeline) -> void:
	_room = room
	_timeline = timeline


## The name of the room to which an input with this call id was sent.
static func room_of(call_id: String) -> String:
	return call_id.substr(call_id.find(" ") + 1)


## Numbers an input, and returns what to send: an Array, a call, or null if the input is dropped.
func begin(method: String, args: Dictionary, now: float) -> Variant:
	var is_streamed := method in _streamed
	if not _is_open or (not is_streamed and _calls.size() >= Constants.FALLBACK_IN_FLIGHT):
		return null
	number += 1
	if method in predicted_methods:
		_predict(method, args, now)
	if not is_streamed:
		# The server does not deduplicate a call whose id is a string, and keeps no reply for it.
		var id := "%d %s" % [number, _room]
		_calls[id] = number
		return args.merged({"msg": method, "room": _room, "id": id}, true)
	var items := [_room, number, method, args]
	if _timeline.time:
		# When updates are late, the screen shows the newest state, not the one at the render time.
		items.append(roundf(minf(_timeline.read(now), _timeline.time) * 1000) / 1000)
	return items


## Whether acknowledgements have stopped, as in a failover. Further movement would be taken back.
func is_stalled(now: float) -> bool:
	if not _is_open or not pending:
		return not _is_open
	return now - maxf(pending[0].sent_at, _acked_at) > Constants.STALL_S + _timeline.step


## Forgets the inputs that must have been lost.
func expire(now: float) -> void:
	if _drop_lost(now):
		changed.emit(now, null, [] as Array[Pending])


## Handles a room.shared that has been applied to the state.
func state_received(message: Dictionary, timing: Timeline.Timing) -> void:
	var acked: Array[Pending] = []
	if message.get("all"):
		_is_open = true
		_streamed = message.get("inputs", [])
		_acked_at = timing.now
	if "ack" in message:
		ack = int(message.ack)
		number = maxi(number, ack)  # the session was in this room before
		_acked_at = timing.now
		while pending and pending[0].number <= ack:
			acked.append(pending.pop_front())
	elif message.get("all"):
		pending.clear()
	_drop_lost(timing.now)
	changed.emit(timing.now, timing, acked)


## Handles the reply to an input that was sent as a call.
func answered(reply: Dictionary, now: float) -> void:
	var answered_number: int = _calls.get(reply.id, 0)
	if not _calls.erase(reply.id):
		return
	ack = maxi(ack, answered_number)
	_acked_at = now
	# Earlier inputs of other methods may have been streamed, and this reply says nothing of those.
	pending = pending.filter(func(input: Pending) -> bool: return input.number != answered_number)
	if reply.status and not reply.error in TRANSIENT_ERRORS:
		rejected(reply.msg, reply.error, reply.reason)


## Warns about a rejected input, once for each method and error.
func rejected(method: String, error: String, reason: String) -> void:
	if not [method, error] in _warned:
		_warned[[method, error]] = true
		push_warning("room %s: input %s was rejected: %s: %s" % [_room, method, error, reason])


## Drops inputs until the whole state arrives again.
func disconnected() -> void:
	_is_open = false
	_calls.clear()


func _predict(method: String, args: Dictionary, now: float) -> void:
	expire(now)
	var input := Pending.new()
	input.number = number
	input.method = method
	input.args = args.duplicate(true)
	input.sent_at = now
	input.is_predicted = not is_stalled(now)
	pending.append(input)
	if input.is_predicted:
		predicted.emit(input)


func _drop_lost(now: float) -> bool:
	var count := pending.size()
	while pending and now - pending[0].sent_at > Constants.PENDING_S:
		pending.pop_front()
	return pending.size() < count


class Pending:
	extends RefCounted

	var number: int
	var method: String
	var args: Dictionary
	var sent_at: float
	var is_predicted: bool  # false if it was sent while the room was stalled
