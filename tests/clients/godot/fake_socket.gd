extends RefCounted
## Takes the place of native_socket.gd for slow_line.gd.

static var count := 0
static var open_number := 0
static var inbox := []
static var sent := []

var supported_protocols: PackedStringArray
var outbound_buffer_size := 0
var turn := 0


func connect_to_url(_url: String, _tls: TLSOptions) -> Error:
	count += 1
	return OK


func poll() -> void:
	pass


func get_received_bytes() -> int:
	return 0


func get_ready_state() -> WebSocketPeer.State:
	return WebSocketPeer.STATE_OPEN if open_number == count else WebSocketPeer.STATE_CONNECTING


func get_available_packet_count() -> int:
	return inbox.size()


func get_packet() -> PackedByteArray:
	return inbox.pop_front().to_utf8_buffer()


func send_text(text: String) -> Error:
	sent.append(text)
	return OK
