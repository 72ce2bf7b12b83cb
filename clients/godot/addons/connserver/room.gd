class_name ConnServerRoom
extends ConnServerShared
## A room that this client is in, returned by [method ConnServerClient.join].
##
## [codeblock]
## var room := await client.join("match", {mode = "duel"})
## if room.error:
##     return show(room.reason)
## room.changed.connect(_on_changed)
## room.left.connect(_on_left)
## room.input("match.steer", {dx = 1, dy = 0})
## print(room.shared.pawns[room.key].x)
## [/codeblock]
## [member shared] also has volatile values, such as those of [method update]: key → name of the
## sender → value.

## A member has sent a message to the room. Messages arrive once and in order, including those sent
## while this client was disconnected. They are buffered until the signal is connected.
signal message_received(sender: String, fields: Dictionary, seq: int)
## A range of messages was lost. The cause is [code]gone[/code] (the client was disconnected for too
## long), [code]overflow[/code] (nothing was connected to [signal message_received]) or
## [code]skipped[/code] (a bug; please report it).
signal events_missed(first: int, last: int, cause: String)
## The membership has ended. The reason is [code]closed[/code] or [code]removed[/code] (by a
## plugin), [code]left[/code] (by the application), [code]lost[/code] (with an expired session), or
## the error that ended the session.
signal left(why: String)
signal _datagram_received(peer: int, data: PackedByteArray)

const Constants := preload("constants.gd")
const Events := preload("events.gd")
const Inputs := preload("inputs.gd")
const MOST_HELD := 1024
const NEVER := 1 << 62

var name: String
## The key of this user's entries in the maps of [member shared]; empty in a room without a state.
var key := ""
## Why the join failed; empty on success. [code]reason[/code] is a human-readable explanation, and
## [code]code[/code] is chosen by the plugin.
var error := ""
var reason := ""
var code := ""
## The sequence number of the newest message.
var seq: int:
	get:
		return maxi(0, _events.last)
## The number of the last [method input] that [member shared] includes, or that the server dropped
## or rejected.
var ack: int:
	get:
		return _inputs.ack
## How many times a second the room runs its fastest tick; 0 if it has none, or if the server does
## not report it.
var tick_hz := 0.0
## How many times a second the room sends its fast fields; 0 if the server does not report it.
var send_hz := 0.0

var _inputs: Inputs
var _events: Events
var _client: ConnServerClient
var _is_member := false  # a member, with the full state if the room has one
var _was_returned := false  # a join has returned it to the application
var _end_reason := ""  # why the membership has ended
var _has_emitted_left := false
var _join_request := {}  # the join request, for rejoining after a new login
var _start_seq := NEVER  # the seq when the membership began; earlier events are not a gap
var _early_events: Array[Dictionary] = []  # received on this connection before the join reply
var _is_live := false
var _has_state := false
var _volatile := {}  # the fields of `shared` that hold volatile values, as keys


func _init(room_name: String, client: ConnServerClient, deferred: Array[Callable]) -> void:
	super(deferred)
	name = room_name
	_client = client
	_inputs = Inputs.new(name, _timeline)
	_events = Events.new(message_received, events_missed, deferred, -1)


## Calls a room method. It runs exactly once, even if connections drop in the meantime.
func call_method(method: String, fields := {}) -> ConnServerReply:
	if str(fields.get("room", name)) != name:
		return ConnServerReply._reserved("room")
	var reply := await _client.call_method(method, fields.merged({room = name}, true))
	if reply.error == "forbidden" and _end_reason:
		reply.reason = _not_a_member(reply.error).reason
	return reply


## Sends player input to a method declared with [code]fast=True[/code], and returns its number.
## There is no reply, and the input is never resent: while the client is reconnecting it is dropped,
## and the number is 0. Send the current state of the controls repeatedly, and use [method
## call_method] for anything that must not be lost. A rejected input shows as a warning.
func input(method: String, args := {}) -> int:
	if not _accepts_input(method, args, name):
		return 0
	var frame: Variant = _inputs.begin(method, args, clock.call())
	if frame == null:
		return 0
	_client._link.send_input(frame)
	return _inputs.number


## Predicts this player's entry in a field, so that [method input] moves it without waiting for the
## server. [param step] gets a copy of the entry and the input's arguments, and must change the entry
## exactly as [param method] does on the server. Returns null after an error. [param options]:
## [br]- [code]read[/code]: a function that returns the current controls, or null to send nothing.
## [method ConnServerPrediction.update] then sends them as inputs at a fixed rate.
## [br]- [code]hz[/code]: that rate; [member tick_hz] by default.
## [br]- [code]key[/code]: the entry to predict; [member key] by default.
## [br]- [code]fields[/code], [code]angles[/code]: as for [method ConnServerShared.smooth].
## [br]- [code]snap[/code]: corrections beyond this distance are not blended. By default, only
## teleports are not.
func predict(field: String, method: String, step: Callable, options := {}) -> ConnServerPrediction:
	var mistake := ConnServerPrediction._mistake(step, options, tick_hz)
	if mistake:
		push_error('ConnServerRoom.predict("%s"): %s' % [field, mistake])
		return null
	return ConnServerPrediction.new(self, field, method, step, options)


## Broadcasts a message in a room without shared state. The result's [code]seq[/code] is its
## sequence number.
func send(fields: Dictionary) -> ConnServerReply:
	return await call_method("room.send", fields)


## Sets a volatile value, such as a position, in a room without shared state. Members receive only
## the latest value; null removes it.
func update(of_key: String, value: Variant) -> ConnServerReply:
	return await call_method("room.update", {key = of_key, value = value})


## [code]result.members[/code] has the names of all members.
func who() -> ConnServerReply:
	var members := []
	while true:
		var reply := await call_method("room.who", {after = members[-1]} if members else {})
		if reply.error:
			return reply
		members.append_array(reply.result.members)
		if not reply.result.more or not reply.result.members:
			return ConnServerReply.new({members = members})
	return null


func leave() -> ConnServerReply:
	if _end_reason:  # don't end a newer membership of the same room
		return _not_a_member("not_found")
	return await call_method("room.leave")


# --- for the client ---


## The result of a join that has failed.
static func _failed(room_name: String, client: ConnServerClient, reply: ConnServerReply) -> ConnServerRoom:
	var room := ConnServerRoom.new(room_name, client, client._session.deferred)
	room.error = reply.error
	room.reason = reply.reason
	room.code = reply.code
	room._end_reason = reply.error
	return room


func _not_a_member(of_error: String) -> ConnServerReply:
	return ConnServerReply.failed(of_error, "no longer a member of %s: %s" % [name, _end_reason])


## Whether an input can be sent to [param destination], this room or one of its zones. Warns if not.
func _accepts_input(method: String, args: Dictionary, destination: String) -> bool:
	var fields := args.merged({"room": destination})
	var invalid := ConnServerClient._check(method, fields, Constants.MAX_INPUT_BYTES)
	if invalid:
		_inputs.rejected(method, invalid.error, invalid.reason)
	return not invalid


## Applies a join reply. [param is_fresh]: the join was sent only once, so buffered events predate
## it.
func _joined(join: Dictionary, reply: Dictionary, is_fresh: bool) -> void:
	_begin(int(reply.seq), int(join.get("history", 0)))
	if reply.get("key"):  # shared state: the membership starts with the full state
		key = reply.key
		return
	_is_member = true
	var held := _early_events
	_early_events = []
	for message in held:
		if not is_fresh:
			_received(message)


## Positions the stream at the start of a membership, allowing for up to [param history] replayed
## events.
func _begin(at: int, history: int) -> void:
	if _events.last < 0 or (at < _events.last and not _is_member):  # lower seq: a recreated room
		_events.last = maxi(0, at - history)
		_start_seq = at


func _hold(message: Dictionary) -> void:
	_early_events.append(message)
	if _early_events.size() > MOST_HELD:
		_early_events.pop_front()


## Handles a room event. [param history]: the largest that a pending join of this room has
## requested.
func _received(message: Dictionary, history := 0) -> void:
	var number := int(message.get("seq", 0))
	match message.msg:
		"room.shared":
			if message.get("all"):
				if number < _events.last:
					_events.last = -1  # the room was recreated
				_begin(number, history)
				_early_events.clear()
				key = message.get("key", key)
				_has_state = true
				tick_hz = message.get("tick_hz", 0.0)
				_is_live = message.get("live", false) or tick_hz >= Constants.LIVE_TICK_HZ
				send_hz = message.get("send_hz", 0.0)
				if send_hz:
					_timeline.set_rates(send_hz, tick_hz)
			elif not _is_member:
				return
			_inputs.state_received(message, _change(message))
		"room.message" when number > maxi(0, _events.last):
			_events.last = maxi(_events.last, mini(number - 1, _start_seq))
			_start_seq = mini(number, _start_seq)
			var fields := message.duplicate()
			for field in ["msg", "room", "seq", "from"]:
				fields.erase(field)
			_events.number(number, [message.from, fields, number])
		"room.gap" when message.get("hidden", false) and int(message.to) > _events.last:
			_events.skip(_start_seq + 1, int(message.from) - 1, "skipped")
			_start_seq = mini(int(message.from), _start_seq)
			_events.last = int(message.to)  # silently, because the events are for other members
		"room.gap" when _events.last >= 0:
			_events.skip(int(message.from), int(message.to), "gone")
		"room.anew":
			_events.last = mini(_events.last, number)
		"room.state":
			_set_values(message.changes, message.get("t", 0.0), message.get("all", false))
		"room.left":
			return _end(message.reason)
	_is_member = true


## Applies changes to volatile values. With [param is_full], values that are not listed are
## removed.
func _set_values(changes: Array, sent := 0.0, is_full := false) -> void:
	var updated := {}
	var gone := []
	if is_full:
		gone = _places(shared).filter(func(place: Array) -> bool: return place[0] in _volatile)
	for change: Dictionary in changes:
		_volatile[change.key] = true
		gone.append([change.key, change.from])
		if change.get("value") != null:
			updated.get_or_add(change.key, {})[change.from] = change.value
	_change({gone = gone, set = updated, t = sent}, true)


func _end(why: String) -> void:
	_is_member = false
	_inputs.disconnected()
	if not _end_reason:
		_end_reason = why if why else "removed"


## Resets the room after the session has expired. It is rejoined if the application had joined it.
func _forget_session() -> void:
	_is_member = false
	_early_events.clear()
	_set_values([], 0.0, true)
	if not _join_request:  # a plugin may add the user again later
		_start_seq = NEVER
		if not _has_state:  # otherwise the full state reveals a recreated room
			_events.last = -1


func _emit_left() -> void:
	if not _has_emitted_left:
		_has_emitted_left = true
		# A signal or method does not keep its object alive, but a bound argument does. The session
		# has dropped this room, and the emissions that are queued before this one need it too.
		_deferred.append(_emit_left_of.bind(self))


static func _emit_left_of(room: ConnServerRoom) -> void:
	room.left.emit(room._end_reason)
