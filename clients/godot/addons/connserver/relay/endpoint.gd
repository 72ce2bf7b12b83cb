extends Node
## A peer's side of one match: its streams, their timeouts, and its end. Times are in milliseconds.
##
## It is a child of the client, so that it can still deliver the last packets of a ConnServerPeer that
## the game has closed or freed. Nothing here waits for a frame, because a game that is loading a level
## may only poll.

signal _stepped

enum Phase { ENTERING, PLAYING, DRAINING, ENDED }
enum Event { HOSTING, CONNECTED, PACKETS, DISCONNECTED, ENDED }

const Lanes := preload("lanes.gd")
const Membership := preload("membership.gd")
const Stream := preload("stream.gd")
const Uplink := preload("uplink.gd")
const HOST := MultiplayerPeer.TARGET_PEER_SERVER
const SEARCHES := 5
const SEARCH_AGAIN := ["locked", "full", "closed", "removed", "taken", "forbidden", "timeout"]
const GREETING_MS := 10000  # how long matchmaking waits for a host
const DRAIN_MS := 5000
const ACK_MS := 2500  # an idle stream probes once a second, and the room acknowledges twice a second
const OUTAGE_MS := 120000
const UNASSIGNED_MS := 3000  # how long a new peer may go unpolled without a warning

## What the peer has yet to report, in order: [Event, its argument]. PACKETS has two: a sender and its packets.
var events: Array[Array] = []
## Member keys by peer ID, as a string, including those of peers that have left.
var players := {}
var timeout_ms := 0
var is_locked := false
var owns_client := false
## For how long the game has not polled the peer.
var unpolled_ms := 0
var membership: Membership

var _client: ConnServerClient
var _part: String
var _phase := Phase.ENTERING
var _is_entering := true  # `enter` has not returned
var _awaits_first_poll := true
var _sends_on_poll := false
var _predecessor: Node  # an earlier endpoint of the same client, which must leave its match first
var _uplink: Uplink
var _streams: Dictionary[int, Stream] = {}
var _draining: Dictionary[int, int] = {}  # peer → the time left to deliver its last packets
var _known_peers := {}  # the room's peers when they were last read
var _stepped_at := 0
var _ack := 0
var _unacknowledged_ms := 0


func _init(client: ConnServerClient, part: String) -> void:
	_client = client
	_part = part
	_stepped_at = client._link.now
	membership = Membership.new(client, part)
	process_priority = 1000  # after the scripts whose packets it sends
	client.logged_in_again.connect(_end.bind("session_expired", "the session has expired"))


## Enters a match; see [method Membership.join].
func enter(role: String, fields: Dictionary, wanted_id: int, max_clients: int) -> void:
	var reply := await _prepare()
	if reply.error:
		_end(_error_of(reply), reply.reason)
	for search in SEARCHES:
		if _phase != Phase.ENTERING:
			break
		reply = await _try_room(role, fields, wanted_id, max_clients)
		if role != "any" or not _error_of(reply) in SEARCH_AGAIN:
			break
		_uplink = null
		_streams.clear()
		await membership.leave()
		wanted_id = OfflineMultiplayerPeer.new().generate_unique_id()  # the room has retired the last one
	if reply.error:
		_end(_error_of(reply), reply.reason)
	_is_entering = false
	if _phase == Phase.ENDED:
		_dispose()


## Reads the socket, and sends if the game may be polling by itself.
##
## The engine polls its peer before any node, so the client would read a frame late. Sending then would
## split the frame's packets, those of its physics step and the rest, into twice as many messages.
func poll() -> void:
	unpolled_ms = 0
	_awaits_first_poll = false
	if is_instance_valid(_predecessor):
		_predecessor.poll()
	_client._link.step()
	_client._session.emit_deferred()
	if _sends_on_poll or Engine.is_in_physics_frame():
		_step()
		if _uplink:
			_uplink.flush_poll(_streams)
	_sends_on_poll = true  # the engine polls only once in a frame


func put(peer: int, mode: int, channel: int, data: PackedByteArray) -> Error:
	if not peer in _streams or peer in _draining:
		return OK  # the game is about to learn of the disconnect
	if mode == Lanes.RELIABLE and not Engine.is_in_physics_frame():
		_sends_on_poll = true  # a button's handler can send and poll before the engine does
	return _streams[peer].put(mode, channel, data, _client._link.now)


## Disconnects a peer once it has received what was sent to it.
func drain(peer: int) -> void:
	if peer in _streams:
		_draining.get_or_add(peer, DRAIN_MS)


## Like [method drain], and matchmaking does not bring a client back.
func kick(peer: int) -> void:
	if peer != HOST and peer in _streams and not peer in _draining:
		membership.bar(peer)
	drain(peer)


## Leaves the match once the peers have received what was sent to them.
func close() -> void:
	if _phase == Phase.ENTERING:
		_end("left", "the peer was closed")
	elif _phase == Phase.PLAYING:
		_phase = Phase.DRAINING
		is_locked = true
		for peer in _streams:
			drain(peer)


# --- entering ---


func _prepare() -> ConnServerReply:
	if owns_client:
		return await _client._open(ConnServerClient.Login.new())  # it enters the tree with the next frame
	# Matchmaking would return the player to a match that an earlier peer is still leaving.
	for sibling: Variant in _client.get_children().slice(0, get_index()):
		if is_instance_valid(sibling) and sibling.get_script() == get_script() and sibling._part == _part:
			sibling.close()
			_predecessor = sibling
			while is_instance_valid(sibling) and not sibling.is_queued_for_deletion():
				await _stepped
	return ConnServerReply.new()


func _try_room(role: String, fields: Dictionary, wanted_id: int, max_clients: int) -> ConnServerReply:
	membership = Membership.new(_client, _part, owns_client)
	var reply := await membership.join(role, fields)
	if reply.error or _phase != Phase.ENTERING:
		return reply
	reply = await membership.register(role, wanted_id, max_clients)
	if reply.error or _phase != Phase.ENTERING:
		return reply
	membership.room._datagram_received.connect(_receive)
	_uplink = Uplink.new(_client._link, membership)
	if membership.id != HOST:
		return await _await_host(mini(GREETING_MS, timeout_ms) if role == "any" else timeout_ms)
	_phase = Phase.PLAYING
	events.append([Event.HOSTING, membership.invitation])
	return reply


## Waits for the host's first datagram, which shows that it has accepted this client.
func _await_host(patience_ms: int) -> ConnServerReply:
	_streams[HOST] = Stream.new()
	while _phase == Phase.ENTERING:
		if membership.room._end_reason:
			return ConnServerReply.failed(membership.room._end_reason, "the host did not accept this peer")
		if _streams[HOST].silent_ms > patience_ms:
			return ConnServerReply.failed("timeout", "the host does not answer")
		await _stepped
	return ConnServerReply.new()


static func _error_of(reply: ConnServerReply) -> String:
	return reply.code if reply.code else reply.error


# --- playing ---


func _process(_delta: float) -> void:
	_step()
	if _uplink:
		_uplink.flush_frame(_streams)
	_sends_on_poll = false


func _step() -> void:
	var passed_ms := _client._link.now - _stepped_at
	_stepped_at = _client._link.now
	if _phase != Phase.ENDED:
		_advance_timeouts(passed_ms)
	if _phase == Phase.PLAYING or _phase == Phase.DRAINING:
		_follow_room()
		_check_streams()
	_stepped.emit()


func _receive(client_id: int, datagram: PackedByteArray) -> void:
	var peer := HOST if client_id == membership.id else client_id
	if not peer in _streams:
		return
	if _phase == Phase.ENTERING:
		_phase = Phase.PLAYING
		events.append([Event.CONNECTED, HOST])
	var packets := _streams[peer].receive(datagram, _client._link.now)
	if packets:
		events.append([Event.PACKETS, peer, packets])


func _advance_timeouts(passed_ms: int) -> void:
	unpolled_ms += passed_ms
	_warn_if_unassigned()
	if unpolled_ms > timeout_ms:
		close()  # the game has removed the peer from its MultiplayerAPI, but still refers to it
	_unacknowledged_ms += passed_ms
	if _uplink and _is_server_answering():
		_ack = membership.room.ack
		_unacknowledged_ms = 0
	if _unacknowledged_ms > maxi(OUTAGE_MS, timeout_ms):
		return _end("unreachable", "the server does not answer")
	if _unacknowledged_ms > ACK_MS:
		return  # the server or this peer's own line is down, so the others are not to blame
	for stream: Stream in _streams.values():
		stream.silent_ms += passed_ms
	for peer in _draining:
		_draining[peer] -= passed_ms


func _is_server_answering() -> bool:
	if _streams:
		return membership.room.ack != _ack
	return membership.room._inputs._is_open  # a host without clients sends nothing to acknowledge


func _warn_if_unassigned() -> void:
	if _awaits_first_poll and events and unpolled_ms > UNASSIGNED_MS:
		_awaits_first_poll = false
		push_warning("ConnServerPeer: the peer emits no signals until you assign it to multiplayer_peer")


func _follow_room() -> void:
	var end_reason := membership.room._end_reason
	var session_end := _client._session.over
	if session_end and session_end.error == end_reason:
		return _end(end_reason, session_end.reason)
	if end_reason:
		return _end(end_reason, "this peer is no longer in the match: " + end_reason)
	if membership.id == HOST:
		membership.update_admission(is_locked)
	var peers := membership.peers()
	if not peers or peers == _known_peers:  # the state is empty while the plugin is detached
		return
	if membership.id == HOST:
		_follow_clients(peers)
	elif str(membership.id) in _known_peers and not str(membership.id) in peers:
		_end("replaced", "this player has joined the match again from elsewhere")
	_known_peers = peers.duplicate()
	players.merge(peers, true)


func _follow_clients(peers: Dictionary) -> void:
	for peer: int in _streams.keys():
		if not str(peer) in peers:
			_forget(peer)
	for key: String in peers:
		var peer := int(key)
		if peer == HOST or key in _known_peers:
			continue
		if is_locked:  # it got in before the server knew of the lock
			membership.remove(peer)
		else:
			_streams[peer] = Stream.new()
			events.append([Event.CONNECTED, peer])


func _check_streams() -> void:
	for peer: int in _streams.keys():
		var stream := _streams[peer]
		if stream.failure:
			push_warning("ConnServerPeer: disconnecting from peer %d: %s" % [peer, stream.failure])
			_drop(peer, "broken", stream.failure)
		elif stream.silent_ms > timeout_ms:
			_drop(peer, "timeout", "the host does not answer")
		elif peer in _draining and (stream.is_drained() or _draining[peer] <= 0):
			_drop(peer, "left", "the peer was closed")
	if _phase == Phase.DRAINING and not _streams:
		_end("left", "the peer was closed")


# --- leaving ---


func _drop(peer: int, error: String, reason: String) -> void:
	if peer == HOST:
		return _end(error, reason)
	_forget(peer)
	if _phase == Phase.PLAYING:  # otherwise the end of the room tells all clients
		membership.remove(peer)


func _forget(peer: int) -> void:
	_streams.erase(peer)
	_draining.erase(peer)
	events.append([Event.DISCONNECTED, peer])


func _end(error: String, reason: String) -> void:
	if _phase == Phase.ENDED:
		return
	_phase = Phase.ENDED
	_streams.clear()
	events.append([Event.ENDED, ConnServerReply.failed(error, reason)])
	if not _is_entering:  # otherwise a join may be in flight, which must be undone after its reply
		_dispose()


func _dispose() -> void:
	if not owns_client:
		await membership.leave()
		queue_free()
	elif _client.state == ConnServerClient.State.CLOSED:
		_client.queue_free()
	else:
		_client.ended.connect(_client.queue_free.unbind(2))
		_client.close()


func _exit_tree() -> void:
	if _uplink:
		_uplink.flush(_streams)
	_end("session_closed", "the client has left the scene tree")
