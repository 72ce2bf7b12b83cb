extends RefCounted
## The pending calls.
##
## Joins and leaves of a room are serialized: each waits for the reply to the previous one, and
## other calls to that room wait behind them. Times are in milliseconds.

const Constants := preload("constants.gd")
const FIRST := 2 * Constants.CALLS_IN_FLIGHT  # only this many calls are scanned and started
const NEVER := 1 << 62

var all: Array[Call] = []  # in the order in which they were made

var _newest_id := 0


## The calls that have been assigned an id.
func in_flight() -> Array[Call]:
	return all.slice(0, FIRST).filter(func(call: Call) -> bool: return call.id > 0)


func open_ids() -> Array:
	return in_flight().map(func(call: Call) -> int: return call.id)


func with_id(id: int) -> Call:
	for call in in_flight():
		if call.id == id:
			return call
	return null


## Removes and returns all calls, reset so that they can be queued again.
func take_all() -> Array[Call]:
	var calls := all
	all = []
	for call in calls:
		call.id = 0
		call.due = 0
		call.reply = {}
	return calls


## Returns the calls to send now. New ones are assigned increasing ids.
func begin(now: int) -> Array[Call]:
	var due: Array[Call] = []
	var moves: Array[Call] = []
	var free := Constants.CALLS_IN_FLIGHT - in_flight().size()
	for call: Call in all.slice(0, FIRST):
		if call.due <= now and call.id:
			due.append(call)
		elif call.due <= now and free and not moves.any(call.waits_for):
			free -= 1
			_newest_id += 1
			call.id = _newest_id
			call.sends = 0
			call.connections = 0
			due.append(call)
		if call.is_move():
			moves.append(call)
	return due


class Call:
	extends RefCounted

	signal done(reply: ConnServerReply)

	var message: Dictionary
	var room: String
	var until: int  # the deadline for retries
	var is_own := false  # an automatic rejoin after a new login
	var id := 0  # stable across connections, for deduplication; 0 until first sent
	var sends := 0
	var connections := 0  # connections lost while it was in flight
	var due := 0  # when to start or resend it
	var target: ConnServerRoom  # the room that a join resolved to, or that a leave applies to
	# The rooms whose events have preceded a join's reply. They may have ended since.
	var candidates := []  # with a typed array, Godot reports leaked scripts at exit
	var reply := {}  # a join's reply, held until the room's state arrives

	func _init(of_message: Dictionary, retried_until: int) -> void:
		message = of_message
		room = str(message.get("room", ""))
		until = retried_until

	func is_join() -> bool:
		return message.msg == "room.join"

	func is_leave() -> bool:
		return message.msg == "room.leave"

	func is_move() -> bool:
		return is_join() or is_leave()

	## Whether the call addresses this room, by its name or by its kind.
	func covers(name: String) -> bool:
		return name == room or name.begins_with(room + ":")

	func leads_to(name: String) -> bool:
		return target != null and target.name == name

	## Whether the call must wait for the reply to this earlier join or leave.
	func waits_for(earlier: Call) -> bool:
		if is_move():
			return covers(earlier.room) or earlier.covers(room)
		return room == earlier.room
