extends RefCounted
## One WebSocket to a gateway. Reassembles fragmented messages, and detects lost ones.
##
## In a browser, Godot drops data that overflows a WebSocketPeer's buffer, for example while the
## page is suspended. The gateway therefore applies flow control, and numbers its messages.
## Native builds rely on TCP's flow control, so the gateway holds nothing back when it closes.

const Compact := preload("compact.gd")
const NativeSocket := preload("native_socket.gd")
const PADDING_MS := 2000  # for this long after an input, the gateway may read only once per tick
const UNREAD_BYTES := 1 << 18
const PROTOCOL := "connserver.v1.json"

## Why the connection ended; empty while it is alive.
var failure := ""
var close_code := 0
## Set whenever data arrives. The reader resets it.
var has_heard := false
## The size of a message that wakes the gateway at once; 0 if every message does.
var wake_bytes := 0

var _socket: Variant = WebSocketPeer.new() if OS.has_feature("web") else NativeSocket.new()
var _heard_bytes := 0
var _number := 0
var _parts := PackedByteArray()
var _compact := Compact.new()
var _pad_until := 0
var _needs_padding := false


## [param turn]: the number of earlier attempts at this URL.
func _init(url: String, tls: TLSOptions, turn := 0) -> void:
	_socket.supported_protocols = PackedStringArray([PROTOCOL])
	_socket.outbound_buffer_size = 1 << 23  # 64 calls of the maximum size.
	if _socket is WebSocketPeer:
		_socket.inbound_buffer_size = 2 * UNREAD_BYTES
		_socket.max_queued_packets = UNREAD_BYTES / 8  # no message is shorter
	else:
		_socket.turn = turn
	if _socket.connect_to_url(url, tls) != OK:
		failure = "%s: invalid or unreachable address" % url


## Sends the first message of a connection that has just opened.
func begin(hello: Dictionary) -> void:
	send(hello.merged({unread_bytes = UNREAD_BYTES}) if _socket is WebSocketPeer else hello)


func poll() -> void:
	_socket.poll()
	if _socket is NativeSocket and _socket.get_received_bytes() > _heard_bytes:
		_heard_bytes = _socket.get_received_bytes()
		has_heard = true


func is_open() -> bool:
	return _socket.get_ready_state() == WebSocketPeer.STATE_OPEN


func send(message: Dictionary) -> void:
	_send_urgently(encode(message))


func send_input(items: Array) -> void:
	_pad_until = Time.get_ticks_msec() + PADDING_MS
	_write(encode(items))


## Returns valid JSON. The engine leaves most control characters unescaped, and writes one as `\v`.
static func encode(value: Variant) -> String:
	var text := JSON.stringify(_with_base64(value), "", false, true)
	if "\\v" in text:  # which may also be an escaped backslash before a v
		text = text.replace("\\\\", "\\u005c").replace("\\v", "\\u000b")
	if text.strip_escapes() != text:
		for code in range(1, 32):
			text = text.replace(char(code), "\\u%04x" % code)
	return text


static func _with_base64(value: Variant) -> Variant:
	if value is PackedByteArray:
		return Marshalls.raw_to_base64(value) if value else ""
	if value is Array:
		return value.map(_with_base64)
	if value is Dictionary:
		var converted := {}
		for key: Variant in value:
			converted[key] = _with_base64(value[key])
		return converted
	return value


func close() -> void:
	_socket.close()


## The next message; empty if there is none now.
func receive() -> Dictionary:
	while not failure and _socket.get_available_packet_count():
		var frame: PackedByteArray = _socket.get_packet()
		has_heard = true
		match char(frame[0]) if frame else "":
			"?":  # a flow control probe, to be echoed
				_send_urgently("?")
			"+":
				_parts.append_array(frame.slice(1))
			"=":
				_parts.append_array(frame.slice(1))
				frame = _parts
				_parts = PackedByteArray()
				return _read(frame)
			_:
				return _read(frame)
	if not failure and _socket.get_ready_state() == WebSocketPeer.STATE_CLOSED:
		close_code = _socket.get_close_code()
		failure = _socket.get_close_reason()
		if not failure:
			failure = "no connection" if close_code < 0 else "closed with code %d" % close_code
	return {}


## Sends text that must not wait for a tick. One padding follows all messages of a frame.
func _send_urgently(text: String) -> void:
	_write(text)
	if Time.get_ticks_msec() < _pad_until:
		_needs_padding = text.length() < wake_bytes
		_pad.call_deferred()


func _pad() -> void:
	if _needs_padding:
		_needs_padding = false
		_write('["%s"]' % " ".repeat(wake_bytes))


func _write(text: String) -> void:
	var error: int = _socket.send_text(text) if is_open() else OK
	# A browser refuses writes during the closing handshake, while the engine still reports an open
	# socket. The unread messages and the close code must not be lost.
	if error != OK and not (error == FAILED and _socket is WebSocketPeer):
		failure = "a message could not be sent"


func _decode(frame: PackedByteArray) -> Dictionary:
	if Compact.is_compact(frame):
		return _compact.decode(frame)
	var json := JSON.new()
	if json.parse(frame.get_string_from_utf8()) != OK or not json.data is Dictionary:
		return {}
	_compact.observe(json.data)
	return json.data


func _read(frame: PackedByteArray) -> Dictionary:
	var message := _decode(frame)
	if not message:
		failure = "a message that is neither JSON nor a compact update"
		return {}
	_number += 1
	if message.get("#", _number) != _number:
		failure = "a message was lost"
		return {}
	message.erase("#")
	return message


## Returns the WebSocket URL for an address. An HTTPS page can only use [code]wss://[/code].
static func url_of(address: String) -> String:
	if "://" in address:
		return "ws" + address.trim_prefix("http") if address.begins_with("http") else address
	var is_secure: bool = (
		OS.has_feature("web") and JavaScriptBridge.eval("location.protocol") == "https:"
	)
	return ("wss://%s/" if is_secure else "ws://%s/") % address


## Returns why the gateway rejects this page; empty if it does not, or is unreachable.
static func refusal(url: String, parent: Node) -> String:
	var request := HTTPRequest.new()
	parent.add_child(request)
	var body: Variant
	if request.request("http%s/refusal" % url.trim_prefix("ws").trim_suffix("/")) == OK:
		var answer: Array = await request.request_completed
		if answer[1] == 200:
			body = JSON.parse_string(answer[3].get_string_from_utf8())
	request.queue_free()
	return str(body.get("refused", "")) if body is Dictionary else ""


## Returns why the value cannot be encoded as JSON; empty if it can.
static func unsendable(value: Variant) -> String:
	if value is Dictionary:
		for key: Variant in value:
			if typeof(key) not in [TYPE_STRING, TYPE_STRING_NAME, TYPE_INT]:
				return "a %s cannot be a key; use a String or an int" % type_string(typeof(key))
			var problem := unsendable(value[key])
			if problem:
				return "%s: %s" % [key, problem]
	elif value is Array or typeof(value) > TYPE_PACKED_BYTE_ARRAY:
		for item: Variant in value:
			var problem := unsendable(item)
			if problem:
				return problem
	elif value is Vector2 or value is Vector3:
		return "a vector cannot be sent; write {x = at.x, y = at.y}"
	elif value is float and not is_finite(value):
		return "%s cannot be sent" % value
	elif (
		typeof(value) > TYPE_STRING
		and typeof(value) < TYPE_PACKED_BYTE_ARRAY
		and not value is StringName
	):
		return "a %s cannot be sent" % type_string(typeof(value))
	return ""
