extends RefCounted
## Keeps a client connected: tries the gateways in turn, logs in or resumes the session, and fails
## over when a gateway is silent. Times are in milliseconds.

const Clock := preload("clock.gd")
const Connection := preload("connection.gd")
const Constants := preload("constants.gd")
const Login := preload("login.gd")
const Session := preload("session.gd")
const Silence := preload("silence.gd")
const State := ConnServerClient.State
const NAME := "connserver-godot/1"
const LOGOUT_MS := 2000
const LONGEST_FRAME_MS := 250
const NO_PLACE := -1

var state := State.CLOSED
var user := ""
var now := 0  # excludes time spent paused or suspended
var message_bytes := 65536
var messages_per_s := 200
var relay_bytes_per_s := 65536
var silence := Silence.new()
var clock := Clock.new()
var is_dev := false  # the gateway belongs to `cs-cluster dev`

var _client: ConnServerClient
var _session: Session
var _connection: Connection
var _login := Login.new()
var _opening: Session.Calls.Call
var _open_until := 0
var _open_ms := 0
var _place := NO_PLACE  # the last one reported; like the place itself, it outlasts a connection
var _passes_slots := false  # whether this gateway accepts `next` in a logout
var _has_had_session := false
var _failure := ""
var _refusal := ""
var _address := 0
var _failures := 0
var _ticks := 0
var _ready_since := 0
var _next_at := 0  # when to connect or, while LEAVING, to end
var _hello_at := NAN  # when this connection's first hello was sent, in seconds; NAN once answered
var _requests: Dictionary[String, Callable] = {}  # id → the handler of its reply
var _request_count := 0


func _init(client: ConnServerClient, session: Session) -> void:
	_client = client
	_session = session


func open(login: Login, for_ms: int) -> Session.Calls.Call:
	_login = login
	_has_had_session = false
	_session.token = ""
	_session.events.last = 0
	_session.over = null
	_failures = 0
	silence.gateways = _client.gateways.size()
	silence.abandoned = 0
	_open_until = now + for_ms
	_open_ms = for_ms
	_place = NO_PLACE
	_opening = Session.Calls.Call.new({msg = "login"}, 0)
	_connect()
	return _opening


func close() -> void:
	if state == State.READY:
		_set_state(State.LEAVING)
		_connection.send({msg = "logout"})
		_next_at = now + LOGOUT_MS
	elif state != State.LEAVING:
		_end("session_closed", "the client was closed")


## Logs out at once and without [signal ConnServerClient.ended], so that [method open] can follow.
func abandon(next_user: String) -> void:
	_connection.send({msg = "logout", next = next_user} if _passes_slots else {msg = "logout"})
	_connection.close()
	state = State.CLOSED
	_session.disconnected()
	_session.end("session_closed", "the client has signed in as another player")


## Handles I/O and timers. Called on every frame.
func step() -> void:
	var ticks := Time.get_ticks_msec()
	var passed := ticks - _ticks
	_ticks = ticks
	now += mini(passed, LONGEST_FRAME_MS)
	if passed > LONGEST_FRAME_MS:
		silence.check_soon(now)
	if state == State.CLOSED:
		return
	if silence.is_in_line:
		_open_until = now + _open_ms
	if _opening and now >= _open_until:
		var reason := _refusal if _refusal else _failure
		return _end(
			"unreachable",
			(
				"no session at %s: %s"
				% [", ".join(_client.gateways), reason if reason else "no answer"]
			)
		)
	if _connection:
		_serve(_connection)
	elif now >= _next_at:
		_connect()


func _serve(connection: Connection) -> void:
	connection.poll()
	if state == State.CONNECTING and connection.is_open():
		_enter()
	while connection == _connection:
		var message := connection.receive()
		if not message:
			break
		_received(message)
		_session.emit_deferred()
	if connection != _connection:
		return
	if connection.has_heard:
		connection.has_heard = false
		_heard()
		if silence.round_trip.needs_ping(now):
			_ping()
	if connection.failure:
		_lost(connection.failure, connection.close_code)
	elif state == State.LEAVING and now >= _next_at:
		_end("session_closed", "the client was closed")
	elif silence.is_due(now):
		_check_silence()
	if state == State.READY and _ticks >= _login.again_at:
		_renew()
	send_due()


## Sends the calls that are due.
func send_due() -> void:
	if state != State.READY:
		return
	for call in _session.calls.begin(now):
		# the server caches recent replies, and older ones only for ids reported as pending
		if not call.sends and call.id % Constants.SAY_OPEN_EVERY_IDS == 0:
			_connection.send({msg = "hello", open = _session.calls.open_ids()})
		call.sends += 1
		call.due = Session.Calls.NEVER
		_connection.send(call.message.merged({id = call.id}, true))


## Sends what [method Inputs.begin] has returned.
func send_input(frame: Variant) -> void:
	if frame is Array:
		_connection.send_input(frame)
	else:
		_connection.send(frame)


## Requests a sample of the server's clock if one is due. This is called only when the program reads
## the clock, so that an idle client sends nothing.
func poll_clock() -> void:
	var sent_at: float = ConnServerShared.clock.call()
	if state == State.READY and clock.poll(sent_at):
		request({msg = "time"}, _time_reply.bind(sent_at))


## Sends a request that ends with this connection, and is never retried. Its id is a string, so the
## server keeps no reply for it.
func request(message: Dictionary, answered: Callable) -> void:
	_request_count += 1
	var id := "r%d" % _request_count
	_requests[id] = answered
	_connection.send(message.merged({id = id}))


func _set_state(to: State) -> void:
	state = to
	silence.is_in_line = false
	if to != State.READY:
		_session.disconnected()
	_session.deferred.append(_client.state_changed.emit.bind(to))


# --- connections ---


func _connect() -> void:
	_set_state(State.CONNECTING)
	_heard()
	_connection = Connection.new(_url(), _client.tls, floori(float(_address) / _client.gateways.size()))


func _url() -> String:
	return Connection.url_of(_client.gateways[_address % _client.gateways.size()])


func _enter() -> void:
	_set_state(State.ENTERING)
	_heard()
	_requests.clear()
	silence.round_trip.pings.clear()
	_hello_at = ConnServerShared.clock.call()
	var hello := {msg = "hello", protocol = 1, client = NAME, waiting_ms = 1000, build = _client.build}
	if _client.waiting.has_connections():
		hello.line = true
	_connection.begin(hello.merged({numbers = true, padding = true, compact = _client.compact}))
	_send_login()


## Handles a lost or abandoned connection: backs off, then tries the next gateway.
func _lost(reason: String, close_code := 0, wait_ms := 0) -> void:
	_failure = "%s: %s" % [_url(), reason]
	if state == State.CONNECTING and not _has_had_session and not _refusal:
		_ask_why(_url())
	_connection = null
	if state == State.LEAVING:
		return _end("session_closed", "the client was closed")
	if state == State.READY:
		if close_code == Constants.CLOSE_KICKED:
			return _end("session_kicked", "an operator or a plugin has ended the session")
		if close_code == Constants.CLOSE_REPLACED and _failures < 2:
			return _end("session_replaced", "another connection has resumed the session")
		if now - _ready_since >= Constants.LONGEST_PAUSE_MS:
			_failures = 0
	if _login.is_awaited:
		_failure = "the token has not arrived"
		_next_at = now + Constants.TOKEN_WAIT_MS
		return _set_state(State.WAITING)
	_address += 1
	var addresses: int = _client.gateways.size()
	var rounds := floorf(float(_failures) / addresses) if (_failures + 1) % addresses == 0 else 0.0
	if silence.has_timed_out():  # that has been pause enough
		rounds = 0.0
	var pause_ms := minf(Constants.LONGEST_PAUSE_MS, Constants.FIRST_PAUSE_MS * 2.0 ** rounds)
	_next_at = now + maxi(wait_ms, int(randf() * pause_ms))
	_failures += 1
	_set_state(State.WAITING)


## Browsers hide why a WebSocket failed to connect, so ask the gateway over HTTP.
func _ask_why(url: String) -> void:
	if OS.has_feature("web"):
		var refusal := await Connection.refusal(url, _client)
		if refusal:
			_refusal = refusal
			push_error(refusal)


func _heard() -> void:
	var is_live := _session.rooms.values().any(
		func(each_room: ConnServerRoom) -> bool: return each_room._is_live
	)
	silence.heard(now, is_live, state == State.READY and not _session.calls.all)


func _check_silence() -> void:
	var abandoned := silence.check(now, _unseen_upload_bytes())
	if abandoned:
		_lost(abandoned)
	else:
		_ping()


## How much of an unanswered call may be on its way without the gateway seeing any of it.
func _unseen_upload_bytes() -> int:
	if state != State.READY:
		return 0
	var largest := 0
	for call in _session.calls.in_flight():
		var size := Connection.encode(call.message).to_utf8_buffer().size()
		if call.sends < 2:  # only a failed attempt suggests a proxy that holds back whole messages
			size = mini(size, Constants.TLS_RECORD_BYTES)
		largest = maxi(largest, size)
	return largest


func _ping() -> void:
	if state == State.READY:
		silence.round_trip.pings.append(now)
		_connection.send({msg = "ping"})


func _end(error: String, reason: String) -> void:
	if state == State.CLOSED:
		return
	if _connection:
		_connection.close()
		_connection = null
	_login.is_awaited = false
	_set_state(State.CLOSED)
	_session.end(error, reason)
	if _opening:
		_session.deferred.append(_opening.done.emit.bind(_session.over))
		_opening = null
	_session.deferred.append(_client.ended.emit.bind(error, reason))


# --- sessions ---


func _send_login() -> void:
	for world: ConnServerWorld in _session.worlds.values():
		world._restart(not _session.token)
	if _session.token:
		return _connection.send(_session.resume())
	if Time.get_ticks_msec() < _login.late_until:
		_login.late_until = 0
		_connection.send(_login.late)
	else:
		_fetch_token(_login)


## Logs in with a new token. A slow one is sent on a new connection, because the gateway waits only
## a few seconds.
func _fetch_token(login: Login) -> void:
	var slow_at := Time.get_ticks_msec() + Constants.SLOW_TOKEN_MS
	login.is_awaited = true
	var message: Dictionary = await login.request()
	if not login.is_awaited:
		return
	login.is_awaited = false
	if state == State.ENTERING and Time.get_ticks_msec() < slow_at:
		return _connection.send(message)
	login.late = message
	login.late_until = Time.get_ticks_msec() + Constants.TOKEN_WAIT_MS
	_connect()


## Handles a new place in the waiting line, or a heartbeat, which has none.
func _wait_in_line(event: Dictionary) -> void:
	if state != State.ENTERING:
		return
	silence.is_in_line = true
	_open_until = now + _open_ms
	var place := int(event.get("place", maxi(_place, 0)))
	if place != _place:
		_place = place
		_session.deferred.append(_client.waiting.emit.bind(place))


func _login_reply(reply: Dictionary) -> void:
	silence.is_in_line = false
	if not reply.status:
		_session_ready(reply)
	elif reply.get("gate"):
		_turn_away(reply)
	elif reply.error in Session.RETRYABLE:
		_lost(reply.reason, 0, int(reply.get("retry_after_ms", 0)))
	elif not _session.token:
		_fail_login(reply)
	elif not _client.login_again:
		_end("session_expired", reply.reason)
	else:
		_session.expired(reply.reason)
		_send_login()


func _fail_login(reply: Dictionary) -> void:
	var failure := ConnServerReply.new(reply)
	_end(failure.error, failure.reason)
	_session.over.code = failure.code
	_session.over.result = failure.result


## Handles a refusal by the game's gate. The server has added jitter to `retry_after_ms`.
func _turn_away(refusal: Dictionary) -> void:
	if state == State.LEAVING:
		return
	var reason: String = refusal.get("reason", "")
	var wait_ms := int(refusal.get("retry_after_ms", 0))
	var retries := _has_had_session and wait_ms > 0
	_place = NO_PLACE
	_session.deferred.append(_client.turned_away.emit.bind(refusal.get("code", ""), reason, retries))
	if retries:
		_lost(reason, 0, wait_ms)
	elif _has_had_session:
		_end("session_kicked", reason)
	else:
		_fail_login(refusal)


func _session_ready(reply: Dictionary) -> void:
	var is_new := _has_had_session and not _session.token
	user = reply.get("user", "")
	_session.token = reply.resume
	_has_had_session = true
	_ready_since = now
	_place = NO_PLACE
	_login.accepted(user, reply.get("login_again_s", -1))
	_set_state(State.READY)
	if is_new:
		_session.deferred.append(_client.logged_in_again.emit)
	if _opening:
		_session.deferred.append(_opening.done.emit.bind(ConnServerReply.new(reply)))
		_opening = null
	_session.resumed()


## Renews the login without leaving the session, which takes on the new token's roles.
func _renew() -> void:
	_login.again_at = Login.NEVER
	var login: Dictionary = await _login.request()
	var reply := await _client.call_method("login", login.merged({user = user}, true))
	if state == State.CLOSED:
		return
	if reply.error:
		push_warning("login refresh failed: %s" % reply)
	var remaining_s: float = 0.0 if reply.error else reply.result.get("login_again_s", -1.0)
	_login.accepted(user, remaining_s, Login.AGAIN_S)


# --- received messages ---


func _received(message: Dictionary) -> void:
	var msg: String = message.msg
	if msg == "room.shared" or msg == "room.state":
		clock.observe(message.get("t", 0.0), ConnServerShared.clock.call())
	if "status" in message:
		_reply(message)
	elif msg == "room.rejected":
		_session.input_rejected(message)
	elif msg == "room.datagram":
		_session.datagram_received(message)
	elif msg == "session.gap":
		_session.events.skip(int(message.from), int(message.to), "gone")
	elif msg == "session.shared":
		_session.own._change(message)
	elif msg == "session.state" and not "n" in message:  # a plugin's own events are numbered
		_client.game_state(message.get("state", ""))._change(message)
	elif msg == "session.refused" and not "n" in message:
		_turn_away(message)
	elif msg == "login.waiting" and not "n" in message:
		_wait_in_line(message)
	elif msg.begins_with("room.") and "room" in message:
		_session.room_event(message)
	elif msg != "keepalive":
		var number := int(message.get("n", 0))
		message.erase("msg")
		message.erase("n")
		if number:
			_session.events.number(number, [msg, message, number])
		else:
			_session.events.put([msg, message, 0])
	if msg != "keepalive" and msg != "ping":
		silence.last_traffic_at = now
	var has_caught_up: bool = msg == "ping" or msg == "room.shared" and not message.get("all")
	if has_caught_up and not _session.calls.all:
		silence.abandoned = 0


func _reply(reply: Dictionary) -> void:
	var call: Session.Calls.Call = (
		_session.calls.with_id(int(reply.id)) if reply.get("id") is float else null
	)
	if call:
		if state == State.READY:
			silence.abandoned = 0
			_session.answered(call, reply, now)
	elif reply.get("id") is String:
		var answered: Callable = _requests.get(reply.id, _session.input_answered)
		_requests.erase(reply.id)
		if answered.is_valid():  # the world that asked may have been freed
			answered.call(reply)
	elif reply.msg == "ping" and not "id" in reply:
		silence.round_trip.ping_answered(now)
	elif reply.msg == "hello":
		var limits: Dictionary = reply.get("limits", {})
		if not is_nan(_hello_at):
			relay_bytes_per_s = int(limits.get("relay_bytes_per_s", relay_bytes_per_s))
			is_dev = reply.get("dev", false)
			_passes_slots = reply.get("line", false)
			_sample_clock(_hello_at, reply.get("time_ms", 0.0) / 1000, reply)
			_hello_at = NAN
		_connection.wake_bytes = int(reply.get("wake_bytes", _connection.wake_bytes))
		silence.keepalive_ms = int(reply.get("keepalive_ms", silence.keepalive_ms))
		message_bytes = int(limits.get("message_bytes", message_bytes))
		messages_per_s = int(limits.get("messages_per_s", messages_per_s))
	elif reply.msg in ["login", "session.resume"] and state == State.ENTERING:
		_login_reply(reply)
	elif reply.msg == "logout" and state == State.LEAVING:
		_end("session_closed", "the client was closed")
	elif reply.msg == "error":
		_failure = reply.reason


func _time_reply(reply: Dictionary, sent_at: float) -> void:
	_sample_clock(sent_at, reply.get("time", 0.0), reply)


func _sample_clock(sent_at: float, server_time: float, reply: Dictionary) -> void:
	if server_time:
		clock.unix_offset = reply.get("unix_offset", 0.0)
		var received_at: float = ConnServerShared.clock.call()
		clock.sample(sent_at, server_time, received_at)
		silence.round_trip.measure((received_at - sent_at) * 1000, now)
