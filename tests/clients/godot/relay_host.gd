extends SceneTree
## A host without a server. The script sets its room's state and advances its time.

const Endpoint := preload("res://addons/connserver/relay/endpoint.gd")
const Uplink := preload("res://addons/connserver/relay/uplink.gd")


func _process(_delta: float) -> bool:
	quit()  # first, so that it also follows a script error
	_host()._endpoint._advance_timeouts(5000)  # the only peer that is never polled
	print(JSON.stringify({alone = [true, false].map(_error_when_alone), departed = _departed_players()}))
	return true


func _host() -> ConnServerPeer:
	var client := ConnServerClient.new()
	root.add_child(client)
	var peer := ConnServerPeer.new(client)
	peer.create_server()
	client._session.emit_deferred()
	var endpoint := peer._endpoint
	endpoint.membership.id = 1
	endpoint.membership.room = ConnServerRoom.new("relay:1", client, [])
	endpoint._uplink = Uplink.new(client._link, endpoint.membership)
	endpoint._phase = Endpoint.Phase.PLAYING
	endpoint.events.clear()  # the join has failed, because the client is not open
	endpoint.events.append([Endpoint.Event.HOSTING, "K7QX2M"])
	return peer


func _error_when_alone(is_online: bool) -> String:
	var peer := _host()
	var endpoint := peer._endpoint
	endpoint.membership.room._inputs._is_open = is_online
	for step in 26:
		peer.poll()
		endpoint._advance_timeouts(5000)
	return peer.error


func _departed_players() -> Array:
	var peer := _host()
	var departed := []
	var on_disconnected := func(id: int) -> void: departed.append(peer.get_player(id))
	peer.peer_disconnected.connect(on_disconnected, CONNECT_ONE_SHOT)
	for peers: Dictionary in [{"1": "host", "7": "ann"}, {"1": "host"}]:
		peer._endpoint.membership.room.shared.peers = peers
		peer._endpoint._follow_room()
		peer.poll()
	return departed
