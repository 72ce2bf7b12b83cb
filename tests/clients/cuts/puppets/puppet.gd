extends Node
## The puppet of the Godot library. player.py describes its commands and reports.

var _control := StreamPeerTCP.new()
var _unread := ""
var _views := {}  # player → the client, and then its rooms and worlds


func _ready() -> void:
	Engine.max_fps = 60
	_control.connect_to_host("127.0.0.1", int(OS.get_cmdline_user_args()[0]))


func _process(_delta: float) -> void:
	_control.poll()
	if _control.get_status() == StreamPeerTCP.STATUS_CONNECTING:
		return
	if _control.get_status() != StreamPeerTCP.STATUS_CONNECTED:
		get_tree().quit()
	elif _control.get_available_bytes():
		_control.set_no_delay(true)
		_unread += _control.get_utf8_string(_control.get_available_bytes())
		var lines := Array(_unread.split("\n"))
		_unread = lines.pop_back()
		for line: String in lines:
			_answer(JSON.parse_string(line))


func _report(player: String, kind: String, about: int, value: Variant = null) -> void:
	var line := JSON.stringify({player = player, kind = kind, about = about, value = value})
	_control.put_data((line + "\n").to_utf8_buffer())


func _answer(command: Dictionary) -> void:
	var reply: Variant = await _execute(command)
	if reply.error:
		_report(command.player, "error", command.id, reply.error)
	else:
		_report(command.player, "result", command.id, reply.result)


func _execute(command: Dictionary) -> Variant:
	var player: String = command.player
	if command.verb == "open":
		return await _new_client(player, command.fields.gateways).open(command.name)
	var view: Variant = _views[player][command.view]
	match command.verb:
		"join":
			return _add_view(player, await view.join(command.name, command.fields))
		"watch":
			return _add_view(player, await view.watch(command.name))
		"world":
			return _add_view(player, await view.join_world(command.name))
		"call":
			return await view.call_method(command.name, command.fields)
		"leave":
			return await view.leave()
		"close":
			view.ended.connect(view.queue_free.unbind(2))
			view.close()
			return {error = "", result = null}
	return {error = "", result = _views[player].map(_state_of)}


func _new_client(player: String, gateways: Array) -> ConnServerClient:
	var client := ConnServerClient.new()
	client.gateways = gateways
	client.login_again = true
	client.patience_s = 60
	client.open_s = 60
	client.logged_in_again.connect(_report.bind(player, "login", 0))
	client.ended.connect(func(error, _reason): _report(player, "left", 0, [error, {}]))
	_listen(player, 0, client.event_received, client.events_missed)
	_views[player] = [client]
	add_child(client)
	return client


func _add_view(player: String, view: Variant) -> Dictionary:
	var views: Array = _views[player]
	if view.error or view in views:
		return {error = view.error, result = views.find(view)}
	var number := views.size()
	views.append(view)
	var report_entry := func(key, value): _report(player, "entry", number, [key, value])
	if view is ConnServerWorld:
		for id: String in view.entities:
			report_entry.call(id, true)
		view.entity_entered.connect(func(entity): report_entry.call(entity.id, true))
		view.entity_left.connect(func(entity): report_entry.call(entity.id, null))
	else:
		view.on("slots", report_entry.unbind(1))
		_listen(player, number, view.message_received, view.events_missed)
	view.left.connect(func(reason): _report(player, "left", number, [reason, _state_of(view)]))
	return {error = "", result = number}


func _listen(player: String, number: int, received: Signal, missed: Signal) -> void:
	received.connect(func(_sender, fields, _seq): _report(player, "event", number, fields.tag))
	missed.connect(func(first, last, cause): _report(player, "gap", number, [first, last, cause]))


func _state_of(view: Variant) -> Dictionary:
	if view is not ConnServerWorld:
		return view.shared
	var state := {}
	for id: String in view.entities:
		state[id] = view.entities[id].fields
	return state
