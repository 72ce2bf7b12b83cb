extends RefCounted
## The calls with which a peer enters and leaves one room of the server's Relay part.

const PATIENCE_MS := 30000  # calls are retried through a failover, whatever the client's setting
const MAX_FORMER_PEERS := 8  # as in connserver/parts/relay.py

## This game's latest IDs as an anonymous client, by which a match recognizes a player whom it has kicked.
static var _former_peers: Array[int] = []

var room: ConnServerRoom
## The peer ID that the server has confirmed; 0 if there is none.
var id := 0
var invitation := ""

var _client: ConnServerClient
var _part: String
var _is_anonymous: bool
var _is_admitting := false


func _init(client: ConnServerClient, part: String, is_anonymous := false) -> void:
	_client = client
	_part = part
	_is_anonymous = is_anonymous


## Joins a room as "host", "client" or "any". [param fields] are for the call that selects it.
func join(role: String, fields: Dictionary) -> ConnServerReply:
	var request := fields.merged({room = _part})
	if role != "any":
		var selected := await _call(_part + (".open" if role == "host" else ".enter"), fields)
		if selected.error:
			return _explain(selected)
		invitation = selected.result.get("invitation", "")
		request = {room = selected.result.room}
	elif _is_anonymous and _former_peers:
		request.former_peers = _former_peers.duplicate()
	return await _join_room(request)


func _join_room(request: Dictionary) -> ConnServerReply:
	var joining := _client._call("room.join", request, PATIENCE_MS)
	var joined: ConnServerReply = await joining.done
	if not joined.error:
		room = joining.target
	return _explain(joined)


## Asks for a peer ID.
func register(role: String, wanted_id: int, max_clients: int) -> ConnServerReply:
	var fields := {room = room.name, role = role, peer = wanted_id, max_clients = max_clients}
	var reply := await _call("relay.connect", fields)
	id = int(reply.result.get("peer", 0))
	if _is_anonymous and role == "any" and id > MultiplayerPeer.TARGET_PEER_SERVER:
		_former_peers.append(id)
		if _former_peers.size() > MAX_FORMER_PEERS:
			_former_peers.pop_front()
	if not reply.error and not id:
		return ConnServerReply.failed("closed", "the match has ended")
	return _explain(reply)


## Member keys by peer ID, as a string.
func peers() -> Dictionary:
	return room.shared.get("peers", {}) if room else {}


## For the host: keeps the server informed of whether new clients are welcome.
func update_admission(is_locked: bool) -> void:
	if _is_admitting:  # one call at a time, because a retry could overtake a later call
		return
	if room.shared.get("awaits_host") or room.shared.get("is_locked", is_locked) != is_locked:
		_is_admitting = true
		await _call("relay.admit", {room = room.name, is_locked = is_locked})
		_is_admitting = false


## For the host: keeps matchmaking from returning a client to this match.
func bar(peer: int) -> void:
	_client._call("relay.bar", {room = room.name, peer = peer}, PATIENCE_MS)


func remove(peer: int) -> void:
	_client._call("relay.remove", {room = room.name, peer = peer, bars = false}, PATIENCE_MS)


## Leaves the room. The requests are sent before this first waits, so it also works when the game quits.
func leave() -> void:
	if not room or room._end_reason:
		return
	if id:
		remove(id)  # a session of a crashed game would otherwise keep the player in the room
	await _call("room.leave", {room = room.name})


func _call(method: String, fields: Dictionary) -> ConnServerReply:
	var pending := _client._call(method, fields, PATIENCE_MS)
	return await pending.done


func _explain(reply: ConnServerReply) -> ConnServerReply:
	if reply.error in ["unknown_method", "not_found"]:
		reply.reason += '; check that the server has Relay(plugin, "%s")' % _part
	return reply
