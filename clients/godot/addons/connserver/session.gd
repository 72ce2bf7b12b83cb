extends RefCounted
## Client state that outlives a connection: pending calls, rooms and the user's direct events.
##
## * A call runs exactly once: it is resent with the same id until it is answered.
## * A leave ends the membership that earlier joins returned. A later join starts a new one.

const Calls := preload("calls.gd")
const Constants := preload("constants.gd")
const Events := preload("events.gd")
const Inputs := preload("inputs.gd")
const RETRYABLE := ["unavailable", "overloaded", "rate_limited", "timeout"]
const NOT_NOW := ["overloaded", "rate_limited"]  # this attempt was not executed
const RETRY_MS := 100
const PATIENT_MS := 10000
const HISTORY := 256
const RESUME_BYTES := 3072

## The resume token; empty if there is no session.
var token := ""
## Why the session ended; null while it is alive.
var over: ConnServerReply
var rooms := {}
## By name. A world that has ended stays, to absorb its late frames.
var worlds := {}
var calls := Calls.new()
var events: Events
var deferred: Array[Callable] = []  # signal emissions, deferred until a message is handled
var own := ConnServerShared.new(deferred)

var _client: ConnServerClient


func _init(client: ConnServerClient) -> void:
	_client = client
	events = Events.new(client.event_received, client.events_missed, deferred)


## Emits the deferred signals. Their handlers may call any method.
func emit_deferred() -> void:
	while deferred:
		var batch := deferred.duplicate()
		deferred.clear()
		for emission in batch:
			emission.call()


# --- connections ---


func disconnected() -> void:
	for joined: ConnServerRoom in rooms.values():
		joined._inputs.disconnected()


## Builds the request that resumes the session on a new connection.
func resume() -> Dictionary:
	var listed := []
	var size := 0
	for each_room: ConnServerRoom in rooms.values():
		each_room._early_events.clear()
		if each_room._is_member and each_room._events.last >= 0:
			size += each_room.name.to_utf8_buffer().size() + 40
			if size <= RESUME_BYTES:  # unlisted rooms are replayed from the join
				listed.append({room = each_room.name, seq = each_room._events.last})
	return {msg = "session.resume", resume = token, n = events.last, rooms = listed}


## Resends the calls in flight.
func resumed() -> void:
	for call: Calls.Call in calls.in_flight():
		if not call.sends:
			continue
		call.due = 0
		call.connections += 1
		if call.connections == Constants.CONNECTIONS_PER_CALL:
			calls.all.erase(call)
			finish(
				call,
				ConnServerReply.failed(
					"timeout", "%s: no reply after many reconnects" % call.message.msg, true
				)
			)


## Prepares for a new session. Calls that were sent fail: they may have run, and the new session
## cannot deduplicate them. Joins and unsent calls carry over, queued behind the rejoins of the
## application's rooms.
func expired(reason: String) -> void:
	token = ""
	events.last = 0
	var unanswered := calls.take_all()
	for each_room: ConnServerRoom in rooms.values():
		each_room._forget_session()
		if each_room._join_request:
			var again := Calls.Call.new(
				each_room._join_request.merged({room = each_room.name, history = HISTORY}, true),
				Calls.NEVER
			)
			again.is_own = true
			calls.all.append(again)
	for call in unanswered:
		_release_candidates(call)
		if call.is_join():
			call.target = null  # its rejoin may fail, which ends that room
		if call.sends and not call.is_join():
			finish(call, ConnServerReply.failed("session_expired", reason))
		elif not call.is_own:
			calls.all.append(call)


func end(error: String, reason: String) -> void:
	over = ConnServerReply.failed(error, reason)
	for call in calls.take_all():
		_release_candidates(call)
		if not call.is_own:
			finish(call, over)
	for each_room: ConnServerRoom in rooms.values():
		each_room._end(error)
		each_room._emit_left()
	rooms.clear()


# --- calls ---


func begin(method: String, fields: Dictionary, retried_until: int) -> Calls.Call:
	var call := Calls.Call.new(fields.merged({msg = method}, true), retried_until)
	if over:
		finish(call, over)
		return call
	if call.is_leave():
		_leave(call)
	calls.all.append(call)
	return call


func finish(call: Calls.Call, reply: ConnServerReply) -> void:
	_release_candidates(call)
	if call.is_own:
		var lost: ConnServerRoom = rooms.get(call.room)
		if lost and reply.error:
			lost.error = reply.error
			lost.reason = reply.reason
			lost._end("lost")
			_complete_joins(lost)
		return
	if call.sends and reply.error.begins_with("session_"):
		reply = ConnServerReply.failed(reply.error, reply.reason, true)
	deferred.append(call.done.emit.bind(reply))


func answered(call: Calls.Call, reply: Dictionary, now: int) -> void:
	var error: String = reply.error if reply.status else ""
	if error in RETRYABLE:
		var at := now + maxi(RETRY_MS, int(reply.get("retry_after_ms", 0)))
		if error in NOT_NOW and call.sends == 1:
			call.sends = 0  # the only attempt was rejected
		if at <= call.until:
			call.due = at  # with the same id
			return
	if not error and call.is_join():
		return _joined(call, reply, now)
	calls.all.erase(call)
	var told_reply := ConnServerReply.new(reply)
	var is_parked: bool = told_reply.code == "parked" and error != "refused"
	told_reply.may_have_run = call.sends > 0 and (error in RETRYABLE or is_parked or error == "id_expired")
	finish(call, told_reply)


## Handles the reply to an input that was sent as a call.
func input_answered(reply: Dictionary) -> void:
	var name := Inputs.room_of(reply.id)
	if name in rooms:
		rooms[name]._inputs.answered(reply, ConnServerShared.clock.call())


## Handles room.rejected. For a world, it names a zone.
func input_rejected(message: Dictionary) -> void:
	var target: ConnServerRoom = rooms.get(message.room, rooms.get(message.room.get_slice(":", 0)))
	if target:
		target._inputs.rejected(message.method, message.error, message.reason)


func datagram_received(message: Dictionary) -> void:
	var target: ConnServerRoom = rooms.get(message.room)
	if target:
		target._datagram_received.emit(int(message.peer), Marshalls.base64_to_raw(message.data))


# --- rooms ---


func room(name: String) -> ConnServerRoom:
	if not name in rooms:
		rooms[name] = ConnServerRoom.new(name, _client, deferred)
	return rooms[name]


## Handles a successful join reply. The join completes once the room's initial state has arrived.
func _joined(call: Calls.Call, reply: Dictionary, now: int) -> void:
	var name: String = reply.get("room", call.room)
	var leaves := calls.all.filter(
		func(other: Calls.Call) -> bool:
			return other.is_leave() and (other.room == call.room or other.leads_to(name))
	)
	var target := call.target
	for candidate: ConnServerRoom in call.candidates:
		if candidate.name == name:
			target = candidate
	if leaves:
		target = leaves[-1].target
	if not target or target.name != name:
		target = room(name)
	if leaves and not target._end_reason:  # the kind was left before matchmaking chose this room
		target._end("left")
		leaves[-1].target = target
	if call.target and call.target != target and call.reply:
		call.target._join_request = {}  # removed from the room of an earlier reply
	call.target = target
	call.reply = reply
	target._join_request = call.message
	if "claim" in reply:
		target._join_request = call.message.merged({claim = int(reply.claim)}, true)
	if reply.get("key") and call.sends > 1 and not target._is_member and not target._end_reason:
		# This may be a cached reply from an earlier connection, and a plugin may have removed the
		# user since. Join again if the state does not arrive.
		call.id = 0
		call.due = now + PATIENT_MS
	elif not target._end_reason:
		target._joined(call.message, reply, call.sends == 1)
	_release_candidates(call)
	_complete_joins(target)


## Reports the ends of rooms that have waited for this join's reply.
func _release_candidates(call: Calls.Call) -> void:
	var candidates := call.candidates
	call.candidates = []
	for candidate: ConnServerRoom in candidates:
		_complete_joins(candidate)


## Ends the membership of a room, addressed by its name or by the kind that was joined. Pending
## joins resolve to the ended room, and are not retried.
func _leave(leave: Calls.Call) -> void:
	var target := rooms.values().filter(
		func(joined: ConnServerRoom) -> bool: return joined._join_request.get("room") == leave.room
	)
	leave.target = target[-1] if target else room(leave.room)
	leave.target._end("left")
	for call in calls.all:
		if call.is_join() and call.covers(leave.room):
			call.until = 0
	_complete_joins(leave.target)


func room_event(message: Dictionary) -> void:
	var name: String = message.room
	var target: ConnServerRoom = rooms.get(name)
	var joins := []
	if not target or not target._is_member:
		if _is_world_frame(message):
			return _world_frame(name.get_slice(":", 0), message)
		if _is_leaving(name):
			return  # a late event of the membership that is being left
		if not target and rooms.size() >= Constants.ROOMS:
			return
		target = room(name)
		joins = calls.all.filter(
			func(call: Calls.Call) -> bool: return (
				call.is_join() and (call.id or call.target) and call.covers(name)
			)
		)
		# A world can remove the player between the join's reply and its first frame.
		var is_answered := joins.any(func(call: Calls.Call) -> bool: return not call.reply.is_empty())
		if (
			message.msg != "room.shared"
			and not (message.msg == "room.left" and is_answered)
			and joins.any(func(call: Calls.Call) -> bool: return call.room == name)
		):
			return target._hold(message)
	var history := 0
	for call: Calls.Call in joins:
		history = maxi(history, int(call.message.get("history", 0)))
	target._received(message, history)
	for call: Calls.Call in joins:  # any of these may have resolved to this room
		if not call.reply and target not in call.candidates:
			call.candidates.append(target)
	if joins or target._end_reason:
		_complete_joins(target)


func _is_leaving(name: String) -> bool:
	return calls.all.any(func(call: Calls.Call) -> bool: return call.is_leave() and call.leads_to(name))


## Only the whole state of an ordinary room has a `key`.
func _is_world_frame(message: Dictionary) -> bool:
	if message.msg != "room.shared" or "key" in message:
		return false
	return "world" in message or message.room.get_slice(":", 0) in worlds


## Handles a frame from a zone. To the session, a world is a room whose state is a full snapshot.
func _world_frame(name: String, frame: Dictionary) -> void:
	var world: ConnServerWorld = worlds.get(name)
	var is_full: bool = frame.get("all", false)
	if is_full and _is_leaving(name):
		return
	if world and not world._has_ended():
		if world._receive(frame) and is_full:
			room_event({msg = frame.msg, room = name, all = true, key = frame.avatar, live = true})
	elif is_full:
		_refuse_joins(name)


## Fails the joins that have taken a world for a room.
func _refuse_joins(name: String) -> void:
	var mistake := '%s is a world: use join_world("%s"), not join' % [name, name]
	for call in calls.in_flight():
		if call.is_join() and call.room == name:
			calls.all.erase(call)
			finish(call, ConnServerReply.failed("bad_argument", mistake))
			begin("room.leave", {room = name}, 0)


## Completes the joins that resolved to a room, if its state has arrived or the membership has
## ended.
func _complete_joins(target: ConnServerRoom) -> void:
	if target._end_reason and rooms.get(target.name) == target:
		rooms.erase(target.name)
	if not target._is_member and not target._end_reason:
		return
	for call in calls.all.duplicate():
		if call.reply and call.target == target:
			calls.all.erase(call)
			finish(call, ConnServerReply.new(call.reply))
	var is_awaited := calls.all.any(func(call: Calls.Call) -> bool: return target in call.candidates)
	if target._end_reason and not is_awaited:  # handlers are attached once the join returns
		deferred.append(target._events.deliver)
		target._emit_left()
