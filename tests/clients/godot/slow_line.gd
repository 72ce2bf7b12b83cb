extends Node
## The driver of tests/clients/slow_lines.py. The test replaces the library's socket and clock. An empty
## frame starts the next scenario.

const Socket := preload("res://addons/connserver/native_socket.gd")

var _client: ConnServerClient
var _events := []


func _ready() -> void:
	ConnServerShared.clock = func() -> float: return Engine.get_meta("ms") / 1000.0
	while true:
		var line := OS.read_string_from_stdin(1 << 20)
		if not line:
			return get_tree().quit()
		var frame: Dictionary = JSON.parse_string(line)
		Engine.set_meta("ms", int(frame.get("ms", 0)))
		if frame:
			_step(frame)
		else:
			_start()
		print(JSON.stringify({connections = Socket.count, sent = Socket.sent, events = _events}))
		Socket.sent.clear()
		_events.clear()


func _start() -> void:
	Socket.count = 0
	_client = ConnServerClient.new()
	_client.login_again = true
	add_child(_client)
	await _client.open("ann")
	var room := await _client.join("table")
	room.message_received.connect(func(_sender, fields, _seq) -> void: _events.append(fields.text))
	room.left.connect(func(why: String) -> void: _events.append(why))


func _step(frame: Dictionary) -> void:
	Socket.open_number = int(frame.open)
	Socket.inbox = frame.receive
	_client._process(0)
	if frame.upload:
		_client.call_method("save", {text = frame.upload})
