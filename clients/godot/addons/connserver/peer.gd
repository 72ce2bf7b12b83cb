class_name ConnServerPeer
extends MultiplayerPeerExtension
## Runs Godot's high-level multiplayer through a ConnServer cluster, in place of [ENetMultiplayerPeer].
##
## The server needs [code]Relay(plugin, "relay")[/code]. The player who hosts a match is its authority.
## Reliable packets arrive once and in order through failovers and reconnects, or the peer disconnects.
## Use the peer, and poll its MultiplayerAPI, only on the main thread.
## [codeblock]
## var peer := ConnServerPeer.new("127.0.0.1:9000")
## peer.hosting.connect(func(code): print("Invitation code: ", code))
## peer.create_server()  # the others call peer.create_client(code)
## multiplayer.multiplayer_peer = peer
## [/codeblock]

## This peer hosts a match, which others can now join. After [method find_match], the code is empty.
## Assign the peer to [member MultiplayerAPI.multiplayer_peer] before you await this signal.
signal hosting(code: String)

const Endpoint := preload("relay/endpoint.gd")
const Lanes := preload("relay/lanes.gd")
const MAX_PACKET_BYTES := Lanes.MAX_PACKET_BYTES
const MAX_CHANNEL := 255
const MAX_CLIENTS := 31

## The code for [method create_client], once [signal hosting] has been emitted.
var invitation := ""
## Why the connection has failed or ended, such as [code]no_room[/code] or [code]closed[/code].
var error := ""
## A human-readable explanation of [member error].
var reason := ""
## A peer that is silent for this many seconds is disconnected. Outages of the server do not count.
## Set it before you connect.
var timeout_s := 30.0

var _server: Variant
var _part: String
var _endpoint: Endpoint
var _events: Array[Array] = []  # the endpoint's, which outlast it
var _players := {}  # the endpoint's too
var _inbox: Array[PackedByteArray] = []  # each packet follows a chunk's head, with its mode and channel
var _senders: Array[int] = []  # of those packets
var _read := 0  # how many of them the engine has taken; pop_front would move all the others
var _peers: Dictionary[int, bool] = {}  # those that the game knows → whether their packets are wanted
var _status := CONNECTION_DISCONNECTED
var _id := 0
var _target := 0
var _channel := 0
var _mode := TRANSFER_MODE_RELIABLE
var _is_locked := false


## [param server] is an open [ConnServerClient]. It can also be the address of a gateway, or an array
## of them, where the peer logs in as a guest. [param part] is the name of the server's Relay.
func _init(server: Variant = "127.0.0.1:9000", part := "relay") -> void:
	_server = server
	_part = part


## Hosts a private match. As with ENet, this peer is the server at once. Its code follows with
## [signal hosting], or else a failure with [signal MultiplayerAPI.server_disconnected].
func create_server(max_clients := MAX_CLIENTS, password := "") -> Error:
	return _start("host", {password = password}, max_clients)


## Joins the private match with this invitation code.
func create_client(code: String, password := "") -> Error:
	return _start("client", {invitation = code, password = password})


## Joins a public match of this mode, or else hosts a new one. Either [signal hosting] or
## [signal MultiplayerAPI.connected_to_server] follows, and only then is the peer's ID final.
func find_match(mode := "") -> Error:
	return _start("any", {mode = mode})


## The player behind a peer ID, as [member ConnServerRoom.key], even if the player has left; empty if
## the ID is unknown.
func get_player(peer: int) -> String:
	var present := _endpoint.membership.peers() if _has_endpoint() else {}
	return present.get(str(peer), _players.get(str(peer), ""))


func _start(role: String, fields: Dictionary, max_clients := MAX_CLIENTS) -> Error:
	if _status != CONNECTION_DISCONNECTED:
		push_error("ConnServerPeer: the peer is already in use; close it first")
		return ERR_ALREADY_IN_USE
	var client := _get_client()
	if not client:
		push_error("ConnServerPeer.new: pass a gateway's address, or a ConnServerClient in the scene tree")
		return ERR_INVALID_PARAMETER
	invitation = ""
	error = ""
	reason = ""
	_id = TARGET_PEER_SERVER if role == "host" else generate_unique_id()
	_status = CONNECTION_CONNECTED if role == "host" else CONNECTION_CONNECTING
	_endpoint = Endpoint.new(client, _part)
	_endpoint.owns_client = not _server is ConnServerClient
	_endpoint.timeout_ms = int(1000 * timeout_s)
	_endpoint.is_locked = _is_locked
	_events = _endpoint.events
	_players = _endpoint.players
	client.add_child(_endpoint)
	_endpoint.enter(role, fields, _id, max_clients)
	return OK


func _get_client() -> ConnServerClient:
	if is_instance_valid(_server) and _server is ConnServerClient:
		return _server if _server.is_inside_tree() else null
	if not typeof(_server) in [TYPE_STRING, TYPE_ARRAY, TYPE_PACKED_STRING_ARRAY] or not _server:
		return null
	var client := ConnServerClient.new()
	client.gateways = PackedStringArray([_server] if _server is String else _server)
	# The root accepts no children while the main scene runs its `_ready`.
	(Engine.get_main_loop() as SceneTree).root.add_child.call_deferred(client)
	return client


func _has_endpoint() -> bool:
	return is_instance_valid(_endpoint)


func _notification(what: int) -> void:
	if what == NOTIFICATION_PREDELETE and is_instance_valid(_endpoint):
		_endpoint.close()


# --- events ---


func _poll() -> void:
	if OS.get_thread_caller_id() != OS.get_main_thread_id():
		push_error("ConnServerPeer: cannot be polled from a thread; call multiplayer.poll() on the main thread")
		return
	var _alive := self  # a signal's handler may drop the game's last reference to this peer
	if _has_endpoint():
		_endpoint.poll()
	while _events:
		if _inbox and _events[0][0] != Endpoint.Event.PACKETS:
			return  # the engine reads packets after this poll, and would ignore those of a former peer
		_report.callv(_events.pop_front())


func _report(event: Endpoint.Event, argument: Variant, packets: Array[PackedByteArray] = []) -> void:
	match event:
		Endpoint.Event.HOSTING:
			_id = TARGET_PEER_SERVER
			_status = CONNECTION_CONNECTED
			invitation = argument
			hosting.emit(invitation)
		Endpoint.Event.CONNECTED:
			if _has_endpoint():
				_id = _endpoint.membership.id
			_status = CONNECTION_CONNECTED
			_peers[argument] = true
			peer_connected.emit(argument)
		Endpoint.Event.PACKETS:
			if _peers.get(argument, false):
				_inbox.append_array(packets)
				for index in packets.size():
					_senders.append(argument)
		Endpoint.Event.DISCONNECTED:
			if _peers.erase(argument):
				peer_disconnected.emit(argument)
		Endpoint.Event.ENDED:
			_report_end(argument)


func _report_end(cause: ConnServerReply) -> void:
	error = cause.error
	reason = cause.reason
	var ended := _events
	if _peers.erase(TARGET_PEER_SERVER):
		peer_disconnected.emit(TARGET_PEER_SERVER)
	if is_same(_events, ended):  # otherwise a handler has closed this peer, and may have reused it
		_close()


# --- the rest of MultiplayerPeerExtension ---


func _close() -> void:
	if _has_endpoint():
		_endpoint.close()
	_endpoint = null
	_events = []
	_players = {}
	_inbox.clear()
	_senders.clear()
	_read = 0
	_peers.clear()
	_status = CONNECTION_DISCONNECTED
	_id = 0
	_is_locked = false


func _disconnect_peer(peer: int, force: bool) -> void:
	if not peer in _peers:
		return
	_discard_read_packets()
	for index in range(_inbox.size() - 1, -1, -1):
		if _senders[index] == peer:
			_inbox.remove_at(index)
			_senders.remove_at(index)
	if _has_endpoint():
		_endpoint.kick(peer)
	if not force:
		_peers[peer] = false
	elif peer == TARGET_PEER_SERVER:
		_close()
	else:
		_peers.erase(peer)


func _put_packet_script(data: PackedByteArray) -> Error:
	if _status != CONNECTION_CONNECTED:
		return ERR_UNCONFIGURED
	if not data or (_target > 0 and not _target in _peers):
		return ERR_INVALID_PARAMETER
	if data.size() > MAX_PACKET_BYTES or _channel < 0 or _channel > MAX_CHANNEL:
		return _refuse_packet(data.size())
	if not is_instance_valid(_endpoint):
		return OK  # the next poll reports the end
	if _target > 0:
		return _endpoint.put(_target, _mode, _channel, data)
	var result := OK
	for peer: int in _receivers():
		var outcome := _endpoint.put(peer, _mode, _channel, data)
		if outcome != OK:
			result = outcome
	return result


func _receivers() -> Array:
	var receivers := [_target] if _target > 0 else _peers.keys()
	receivers.erase(-_target)
	return receivers


func _refuse_packet(size: int) -> Error:
	var limits := "the limits are %d bytes and channels 0 to %d" % [MAX_PACKET_BYTES, MAX_CHANNEL]
	push_error("ConnServerPeer: cannot send %d bytes on channel %d; %s" % [size, _channel, limits])
	if _mode == TRANSFER_MODE_RELIABLE:  # the engine ignores the result, and would continue after a gap
		for peer: int in _receivers():
			_disconnect_peer(peer, false)
	return ERR_INVALID_PARAMETER


func _get_available_packet_count() -> int:
	return _inbox.size() - _read


func _get_packet_script() -> PackedByteArray:
	if not _inbox:
		return PackedByteArray()
	var data := _inbox[_read].slice(Lanes.HEAD_BYTES)
	_read += 1
	if 2 * _read >= _inbox.size():
		_discard_read_packets()
	return data


func _discard_read_packets() -> void:
	_inbox = _inbox.slice(_read)
	_senders = _senders.slice(_read)
	_read = 0


func _get_packet_peer() -> int:
	return _senders[_read] if _inbox else 0


func _get_packet_channel() -> int:
	return _inbox[_read][1] if _inbox else 0


func _get_packet_mode() -> TransferMode:
	return ((_inbox[_read][0] & Lanes.MODE) as TransferMode) if _inbox else TRANSFER_MODE_RELIABLE


func _get_max_packet_size() -> int:
	return MAX_PACKET_BYTES


func _get_connection_status() -> ConnectionStatus:
	return _status


func _get_unique_id() -> int:
	return _id


func _is_server() -> bool:
	return _id == TARGET_PEER_SERVER


# Clients reach each other through the host, as with ENet. Forwarding directly would save a hop, but
# bypass the host's `auth_callback` and `server_relay`.
func _is_server_relay_supported() -> bool:
	return true


func _set_refuse_new_connections(enable: bool) -> void:
	_is_locked = enable
	if _has_endpoint():
		_endpoint.is_locked = enable


func _is_refusing_new_connections() -> bool:
	return _is_locked


func _set_target_peer(peer: int) -> void:
	_target = peer


func _set_transfer_channel(channel: int) -> void:
	_channel = channel


func _get_transfer_channel() -> int:
	return _channel


func _set_transfer_mode(mode: TransferMode) -> void:
	_mode = mode


func _get_transfer_mode() -> TransferMode:
	return _mode
