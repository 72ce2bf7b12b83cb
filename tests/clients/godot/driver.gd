extends Node
## Carries out the steps of client_scenarios.toml and client_rooms.toml, like client_driver.js.

var _control := WebSocketPeer.new()
var _clients := {}
var _heard := {}  # client or room → its events that were not read yet
var _over := {}  # client → why its session has ended
var _places := {}  # client → its places in the waiting line that were not read yet
var _refusals := {}  # client → those that were not read yet
var _changes := []
var _real_clock := ConnServerShared.clock


func _ready() -> void:
	_control.inbound_buffer_size = 1 << 20
	_control.outbound_buffer_size = 1 << 20
	_control.connect_to_url(OS.get_cmdline_user_args()[0])


func _process(_delta: float) -> void:
	_control.poll()
	while _control.get_available_packet_count():
		_carry_out(JSON.parse_string(_control.get_packet().get_string_from_utf8()))


func _carry_out(step: Dictionary) -> void:
	var answer: Dictionary
	if step["do"] == "open":
		answer = await _open(step)
	elif step["do"] == "add":
		add_child(load(step.file).new())
		answer = {ok = null}
	elif step["do"] == "run":
		var script: GDScript = load(step.file)
		answer = {ok = script.new().run() if script and script.can_instantiate() else null}
	elif step["do"] == "sample":
		answer = await _sample(step.gateways)
	elif step["do"] == "shooter":
		answer = await _shooter(step)
	elif step["do"] == "realm":
		answer = await _realm(step.gateways)
	else:
		answer = await _do(step, _clients[step["as"]])
	answer.number = step.number
	_control.send_text(JSON.stringify(answer, "", false, true))


func _open(step: Dictionary) -> Dictionary:
	ConnServerShared.clock = _real_clock  # a `smooth` step has stopped it
	var me := ConnServerClient.new()
	var options: Dictionary = step.get("options", {})
	me.gateways = step.gateways
	me.login_again = options.get("loginAgain", false)
	me.patience_s = options.get("patienceMs", 0) / 1000.0
	me.open_s = options.get("openMs", 0) / 1000.0
	me.build = options.get("build", 0)
	me.compact = options.get("compact", true)
	me.keep = "user://" + options.keep.get_file() if "keep" in options else ""
	if options.get("trusts"):
		var certificate := X509Certificate.new()
		certificate.load("res://localhost.crt")
		me.tls = TLSOptions.client(certificate)
	add_child(me)
	_clients[step["as"]] = me
	_heard[me] = []
	me.event_received.connect(
		func(event: String, fields: Dictionary, number: int) -> void:
			_heard[me].append(
				{kind = "DirectEvent", name = event, number = number, fields = fields}
			)
	)
	me.events_missed.connect(
		func(first: int, last: int, cause: String) -> void:
			_heard[me].append({kind = "EventsLost", first = first, last = last, cause = cause})
	)
	_places[me] = []
	if options.get("line"):
		me.waiting.connect(func(place: int) -> void: _places[me].append(place))
	_refusals[me] = []
	me.turned_away.connect(
		func(code: String, reason: String, retries: bool) -> void:
			_refusals[me].append({code = code, reason = reason, retries = retries})
	)
	me.logged_in_again.connect(func() -> void: _heard[me].append({kind = "LoggedInAgain"}))
	me.ended.connect(func(error: String, _reason: String) -> void: _over[me] = error)
	var tokens := []
	var token := func() -> String:
		tokens.append("t%d" % (tokens.size() + 1))
		await get_tree().create_timer(options.tokenMs / 1000.0).timeout
		return tokens[-1]
	return _told(await me.open(step.user, token if "tokenMs" in options else null), {user = me.user})


## Plays a match with the sample, and points at the middle of the field.
func _sample(gateways: Array) -> Dictionary:
	var sample: Control = load("res://sample/main.tscn").instantiate()
	sample.get_node("Client").gateways = PackedStringArray(gateways)
	add_child(sample)
	while sample.client.state != ConnServerClient.State.READY:
		await get_tree().process_frame
	sample.play()
	var field := sample.get_node("Field")
	while not field.room:
		await get_tree().process_frame
	var move := InputEventMouseMotion.new()
	move.position = field.size / 2
	field._gui_input(move)
	return {ok = sample.client.user}


## Holds two keys in the shooter sample for one frame, and applies its step function to `moves`.
func _shooter(step: Dictionary) -> Dictionary:
	var sample: Node2D = load("res://shooter/shooter.tscn").instantiate()
	sample.get_node("Client").gateways = PackedStringArray(step.gateways)
	add_child(sample)
	while not sample.ships:
		await get_tree().process_frame
	Input.action_press("ui_right")
	Input.action_press("ui_accept")
	await get_tree().process_frame
	var result := {drawn = sample.ships.ann, shot = sample.shots.ann, stepped = step.ship}
	Input.action_release("ui_right")
	Input.action_release("ui_accept")
	await sample.client.call_method("ping")  # the gateway has the inputs now
	sample.queue_free()
	for move: Dictionary in step.moves:
		sample.Rules.step(step.ship, move)
	return {ok = result}


## Holds two keys in the world sample until its hero has moved, and returns what it shows.
func _realm(gateways: Array) -> Dictionary:
	var sample: Node2D = load("res://realm/realm.tscn").instantiate()
	sample.get_node("Client").gateways = PackedStringArray(gateways)
	add_child(sample)
	while not sample.figures or not sample.world.map.is_loaded(Vector2i.ZERO):
		await get_tree().process_frame
	var start: Vector2 = sample.figures.me.position
	Input.action_press("ui_right")
	Input.action_press("ui_accept")
	while sample.figures.me.position.x <= start.x:
		await get_tree().process_frame
	var terrain := sample.get_node("Terrain")
	var result := {
		figures = sample.figures.keys(),
		status = sample.get_node("%Status").text,
		tiles = terrain.COLORS.keys(),
		corner = terrain.COLORS.keys()[terrain.get_child(0).get_cell_atlas_coords(Vector2i.ZERO).x],
	}
	Input.action_release("ui_right")
	Input.action_release("ui_accept")
	await sample.client.call_method("ping")  # the gateway has the inputs now
	sample.queue_free()
	return {ok = result}


func _told(reply: ConnServerReply, result: Variant) -> Dictionary:
	if not reply.error:
		return {ok = result}
	if reply.error.begins_with("session_") or reply.error == "unreachable":
		return {
			error =
			{
				kind = "SessionOver",
				why = reply.error.trim_prefix("session_"),
				mayHaveRun = reply.may_have_run
			}
		}
	var kind := "Refused" if reply.error == "refused" else "CallError"
	return {
		error =
		{
			kind = kind,
			error = reply.error,
			reason = reply.reason,
			code = reply.code,
			retry_after_ms = reply.result.get("retry_after_ms"),
			mayHaveRun = reply.may_have_run
		}
	}


## Begins to collect the events of a room.
func _listen(room: ConnServerRoom) -> ConnServerRoom:
	if room in _heard:
		return room
	_heard[room] = []
	room.message_received.connect(
		func(sender: String, fields: Dictionary, seq: int) -> void:
			_heard[room].append(
				{
					kind = "RoomMessage",
					room = room.name,
					seq = seq,
					sender = sender,
					fields = fields
				}
			)
	)
	room.events_missed.connect(
		func(first: int, last: int, cause: String) -> void:
			_heard[room].append(
				{kind = "RoomGap", room = room.name, first = first, last = last, cause = cause}
			)
	)
	room.left.connect(
		func(why: String) -> void:
			if why in ["closed", "removed"]:
				_heard[room].append({kind = "RoomLeft", room = room.name, reason = why})
			_over[room] = why
	)
	return room


func _take(me: ConnServerClient, from: Object, count: int) -> Dictionary:
	while _heard[from].size() < count:
		if me in _over:
			return _told(ConnServerReply.failed(_over[me], ""), null)
		await get_tree().process_frame
	var taken: Array = _heard[from].slice(0, count)
	_heard[from] = _heard[from].slice(count)
	return {ok = taken}


func _rest(room: ConnServerRoom) -> Array:
	while not room in _over:
		await get_tree().process_frame
	return _heard[room]


## Makes concurrent calls, and returns the [code]field[/code] of each result.
func _many(count: int, field: String, ask: Callable) -> Dictionary:
	var replies := []
	replies.resize(count)
	var left := [count]
	for number in count:
		(
			(func() -> void:
				replies[number] = await ask.call(number)
				left[0] -= 1)
			. call()
		)
	while left[0]:
		await get_tree().process_frame
	for reply: ConnServerReply in replies:
		if reply.error:
			return _told(reply, null)
	return {ok = replies.map(func(reply: ConnServerReply) -> Variant: return reply.result.get(field))}


func _do(step: Dictionary, me: ConnServerClient) -> Dictionary:
	var fields: Dictionary = step.get("fields", {})
	var room := _listen(me.room(step.room)) if "room" in step and step["do"] != "join" else null
	var place: ConnServerShared = me.game_state(step.state) if "state" in step else room
	var reply: ConnServerReply
	match step["do"]:
		"sign_in":
			reply = await me.sign_in(step.method, fields)
			return _told(reply, reply.result)
		"call", "act":
			reply = await (room if room else me).call_method(step.method, fields)
			return _told(reply, reply.result)
		"join":
			if "history" in step:
				fields.history = step.history
			if "object" in step:
				room = _listen(await me.watch(step.object))
			else:
				room = _listen(await me.join(step.room, fields))
			if room.error:
				return _told(
					ConnServerReply.new(
						{error = room.error, reason = room.reason, code = room.code}
					),
					null
				)
			var rest: Array = await _rest(room) if "rest" in step else []
			return {ok = {room = room.name, key = room.key, shared = room.shared, rest = rest}}
		"shared":
			return {ok = place.shared if place else me.shared}
		"input":
			return {ok = room.input(step.method, fields)}
		"now":
			return {ok = {now = me.now(), rtt = me.rtt}}
		"netcode":
			return {ok = {ack = room.ack, tick_hz = room.tick_hz, send_hz = room.send_hz}}
		"watch":
			place.on(
				step.field,
				func(key: Variant, value: Variant, old: Variant) -> void:
					_changes.append(
						{field = step.field, key = key, value = value, old = old, time = place.time}
					)
			)
			return {ok = null}
		"changes":
			var changes := _changes
			_changes = []
			return {ok = changes}
		"smooth":
			ConnServerShared.clock = func() -> float: return step.at
			var angles: Dictionary = step.get("angles", {})
			return {ok = room.smooth(step.field, angles, step.get("properties"), step.get("snap"))}
		"send":
			if "count" in step:
				return await _many(
					step.count,
					"seq",
					func(number: int) -> ConnServerReply:
						return await room.send({text = "%s%d" % [step.text, number]})
				)
			reply = await room.send({text = step.text})
			return _told(reply, reply.result.get("seq"))
		"repeat":
			return await _many(
				step.count,
				"value",
				func(_number: int) -> ConnServerReply: return await me.call_method(step.method)
			)
		"update":
			return _told(await room.update(step.key, step.value), null)
		"who":
			reply = await room.who()
			return _told(reply, reply.result.get("members"))
		"leave":
			return _told(await room.leave(), null)
		"read":
			return await _take(me, room, step.count)
		"told":
			return await _take(me, me, step.count)
		"waiting":
			while not _places[me]:
				await get_tree().process_frame
			return {ok = _places[me].pop_front()}
		"turned_away":
			while not _refusals[me]:
				await get_tree().process_frame
			return {ok = _refusals[me].pop_front()}
		"rest":
			var events := await _rest(room)
			if not "method" in step:
				return {ok = events}
			reply = await room.call_method(step.method)
			return _told(reply, reply.result)
		"state":
			while true:
				var values := {}
				for key: String in room.shared:
					if room.shared[key]:
						values[key] = room.shared[key]
				if values == step.gives:
					return {ok = values}
				await get_tree().process_frame
		"stall":  # the client gets no frames
			me.set_process(false)
			return {ok = null}
		"wake":  # a native game may write to a dead socket before the client's next frame
			for _call in 0 if OS.has_feature("web") else int(step.calls):
				me.call_method("ping")
			me.set_process(true)
			return {ok = null}
		"apart":
			while me.state == ConnServerClient.State.READY:
				await get_tree().process_frame
			return {ok = null}
		"close":
			me.close()
			while me.state != ConnServerClient.State.CLOSED:
				await get_tree().process_frame
			return {ok = null}
	return {error = {kind = "bug", message = "no step " + step["do"]}}
