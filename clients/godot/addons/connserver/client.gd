class_name ConnServerClient
extends Node
## A player's session with a ConnServer cluster, through any of its gateways.
##
## Add it to the scene tree, then call [method open]. The session outlives connections: the client
## fails over to the next gateway automatically, and each call runs exactly once.
## [codeblock]
## var client := ConnServerClient.new()
## client.gateways = ["127.0.0.1:9000", "127.0.0.1:9001"]
## add_child(client)
## var opened := await client.open("ann")
## if opened.error:
##     return show(opened.reason)
## var room := await client.join("lobby", {history = 20})
## room.message_received.connect(func(sender, fields, _seq): print(sender, ": ", fields.text))
## room.send({text = "hello"})
## [/codeblock]

signal state_changed(state: State)
## The session is over: see [member ConnServerReply.error] for the errors.
signal ended(error: String, reason: String)
## An event sent to this user only, for example with [code]ctx.tell[/code].
signal event_received(event: String, fields: Dictionary, number: int)
## See [signal ConnServerRoom.events_missed].
signal events_missed(first: int, last: int, cause: String)
## The session expired, so the client logged in again and is rejoining its rooms.
signal logged_in_again
## The game's gate has turned the client away, with a [param code] such as [code]maintenance[/code]
## or [code]outdated[/code]. If [param retries], the client tries again by itself; otherwise it ends.
signal turned_away(code: String, reason: String, retries: bool)
## The login has a new [param place] in the waiting line, counted from 1, or 0 while it is unknown.
## The client waits for a full game only if you connect this before [method open].
## [member open_s] is suspended meanwhile, and [method close] leaves the line.
signal waiting(place: int)
## See [signal ConnServerShared.changed]: what a plugin shares of the user's own object.
signal changed(field: String, key: Variant, value: Variant, old: Variant)

enum State {
	CLOSED,  ## Not opened yet, or ended.
	CONNECTING,
	ENTERING,  ## Connected, and logging in or resuming.
	READY,
	WAITING,  ## The connection was lost, and the next gateway is tried soon.
	LEAVING,
}

const Connection := preload("connection.gd")
const Link := preload("link.gd")
const Login := preload("login.gd")
const Session := preload("session.gd")
const OPEN_S := 5.0
const ENVELOPE_BYTES := 64  # the overhead of a call or input

## Addresses such as [code]127.0.0.1:9000[/code] or [code]wss://play.example.com/game/[/code], tried
## in this order.
@export var gateways: PackedStringArray = ["127.0.0.1:9000"]
## A file, such as [code]user://player[/code], in which to store a persistent guest account. The
## device then logs in as the same player every time, without a name or token.
@export var keep := ""
## The version of your game, which plugins read as [code]ctx.build[/code].
@export var build := 0
## When the session expires, log in again and rejoin its rooms.
@export var login_again := false
## How long to retry a call while the server is unavailable, overloaded or rate limiting, in
## seconds.
@export var patience_s := 0.0
## The timeout of the first login, in seconds. 0 means 5 per gateway, and at least 10.
@export var open_s := 0.0
## Receives fast fields as compact binary updates. Their floats have about seven significant digits;
## turn this off if you need more.
@export var compact := true

var state: State:
	get:
		return _link.state
## The name of the logged-in user. The cluster assigns names to guests.
var user: String:
	get:
		return _link.user
## With [member keep]: whether the guest account is stored. If false, storage is blocked or full,
## and the next start creates a new guest.
var kept: bool:
	get:
		return _link._login.is_kept
## The shared fields of the user's own object, kept up to date automatically.
var shared: Dictionary:
	get:
		return _session.own.shared
## The typical round-trip time to the gateway, in seconds; 0 before the first connection.
var rtt: float:
	get:
		_link.poll_clock()
		return _link.clock.rtt
## For [code]wss://[/code] with certificates of your own. Browsers ignore it.
var tls: TLSOptions

var _session := Session.new(self)
var _link := Link.new(self, _session)
var _game_states: Dictionary[String, ConnServerShared] = {}


func _init() -> void:
	process_mode = PROCESS_MODE_ALWAYS  # keep running while the game is paused
	process_priority = -1000  # before the scripts that use it
	_session.own.changed.connect(changed.emit)
	_session.over = ConnServerReply.failed("session_closed", "open() has not been called")


## Logs in. Leave [param user_name] empty for a guest. [param token] is a string, or a function that
## is called at each login and returns one. Given a function, the client also renews its login
## before the token expires, so that the user keeps their roles.
func open(user_name := "", token: Variant = "") -> ConnServerReply:
	var login := Login.new(user_name, token, keep)
	var mistake := login.mistake
	if not is_inside_tree():
		mistake = "add the client to the scene tree first"
	elif not gateways:
		mistake = "set `gateways` first"
	elif state != State.CLOSED:
		mistake = "the client is already open"
	if mistake:
		push_error("ConnServerClient.open: " + mistake)
		return ConnServerReply.failed("bad_argument", mistake)
	return await _open(login)


func _open(login: Login) -> ConnServerReply:
	var usual_s := OPEN_S * maxf(2, gateways.size())
	var opening := _link.open(login, int(1000 * (open_s if open_s else usual_s)))
	return await opening.done


## Calls a method. It runs exactly once, even if connections drop in the meantime.
func call_method(method: String, fields := {}) -> ConnServerReply:
	var call := _call(method, fields)
	return await call.done


## Calls a method that returns [code]user[/code], such as [code]account.connect[/code]. If that is
## another player, the client leaves its rooms and logs in as them, which [member keep] remembers.
func sign_in(method: String, fields := {}) -> ConnServerReply:
	var reply := await call_method(method, fields)
	var player: String = reply.result.get("user", user)
	if player == user:
		return reply
	if state != State.READY:
		return ConnServerReply.failed("session_closed", "the client was closed")
	_link.abandon(player)
	var opened := await open(player)
	return opened if opened.error else reply


## Joins a room by name, or by kind through matchmaking. [param fields] go to the plugin, except
## [code]history[/code], the number of past messages to replay. If the join fails, the room's
## [code]error[/code] says why.
func join(room_name: String, fields := {}) -> ConnServerRoom:
	if str(fields.get("room", room_name)) != room_name:
		return ConnServerRoom._failed(room_name, self, ConnServerReply._reserved("room"))
	while true:
		var call := _call("room.join", fields.merged({room = room_name}, true))
		var reply: ConnServerReply = await call.done
		if reply.error:
			return ConnServerRoom._failed(room_name, self, reply)
		# If an earlier join returned the room and it was left since, that leave ended the earlier
		# membership. This join needs a new one.
		if call.target._end_reason != "left" or not call.target._was_returned:
			call.target._was_returned = not call.target._end_reason
			return call.target
	return null


## Watches an object, given as [code]KIND:NAME[/code] or by its ID, and returns a read-only room
## with its shared fields. If the game does not allow that, the room's [code]error[/code] says so.
func watch(target: String) -> ConnServerRoom:
	return await join("cs.watch:" + target)


## Joins a world, and returns once the avatar and its surroundings have arrived. If the join fails,
## the world's [code]error[/code] says why. A bot that needs neither the map's tiles nor exact
## prediction at walls can turn [param loads_chunks] off.
func join_world(world_name: String, loads_chunks := true) -> ConnServerWorld:
	var world: ConnServerWorld = _session.worlds.get(world_name)
	if not world or world._has_ended():
		world = ConnServerWorld.new(world_name, self, loads_chunks)
		_session.worlds[world_name] = world
		world._join()
	if not world._room:
		await world._settled
	return world


## Returns a room that the client is in, or that a plugin is about to add the user to.
func room(room_name: String) -> ConnServerRoom:
	if not room_name in _session.rooms:
		_warn_if_absent(_session.room(room_name))
	return _session.room(room_name)


## The shared fields of one of the game's states. They are empty before the login, and if there is
## no such state.
func game_state(state_name: String) -> ConnServerShared:
	if not state_name in _game_states:
		_game_states[state_name] = ConnServerShared.new(_session.deferred)
	return _game_states[state_name]


## See [method ConnServerShared.smooth].
func smooth(field: String, angles := {}, fields: Variant = null, snap: Variant = null) -> Dictionary:
	return _session.own.smooth(field, angles, fields, snap)


## The server's clock, in Unix seconds. Small corrections are applied gradually, so it does not run
## backwards. The client keeps it synchronized for as long as you read it.
func now() -> float:
	_link.poll_clock()
	return _link.clock.read(ConnServerShared.clock.call()) + _link.clock.unix_offset


## See [method ConnServerShared.on].
func on(field: String, tell: Callable) -> Callable:
	return _session.own.on(field, tell)


## Logs out. [signal ended] follows. Await it before you free this node, because a freed client
## emits no signals, so code that awaits one of its calls would never continue.
func close() -> void:
	_link.close()


func _process(_delta: float) -> void:
	_link.step()
	for world: ConnServerWorld in _session.worlds.values():
		world._step()
	_session.events.deliver()
	for each_room: ConnServerRoom in _session.rooms.values():
		each_room._events.deliver()
	_session.emit_deferred()


func _call(method: String, fields: Dictionary, min_patience_ms := 0) -> Session.Calls.Call:
	var invalid := _check(method, fields, _link.message_bytes)
	if invalid:
		var refused := Session.Calls.Call.new({msg = method}, 0)
		_session.finish(refused, invalid)
		return refused
	if not _session.calls.all:
		_link.silence.check_soon(_link.now)
	var patience_ms := maxi(min_patience_ms, int(patience_s * 1000))
	var call := _session.begin(method, fields, _link.now + patience_ms)
	_link.send_due()
	return call


## Returns an error if these fields cannot be sent, otherwise null.
static func _check(method: String, fields: Dictionary, max_bytes: int) -> ConnServerReply:
	if "id" in fields or str(fields.get("msg", method)) != method:
		return ConnServerReply._reserved("id" if "id" in fields else "msg")
	var wrong := Connection.unsendable(fields)
	if wrong:
		return ConnServerReply.failed("bad_message", "%s: %s" % [method, wrong])
	var size := Connection.encode(fields).to_utf8_buffer().size()
	if size + method.length() + ENVELOPE_BYTES > max_bytes:
		var reason := "%s: the message is too long; the limit is %d bytes" % [method, max_bytes]
		return ConnServerReply.failed("too_large", reason)
	return null


func _warn_if_absent(of: ConnServerRoom) -> void:
	await get_tree().create_timer(5).timeout
	if state == State.READY and not of._is_member and not of._end_reason:
		var reply := await call_method("room.who", {room = of.name, limit = 1})
		if reply.error == "forbidden":
			push_warning(
				(
					"room %s: this client has not joined it, and no plugin has put its user there"
					% of.name
				)
			)
