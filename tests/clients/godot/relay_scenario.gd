extends Node
## Plays through a real relay. The arguments are the gateways. It prints each fact as it is established.

const Player := preload("relay_player.gd")

var _gateways := OS.get_cmdline_user_args()


func _check(fact: String, actual: Variant, expected: Variant) -> void:
	print(fact if actual == expected else "FAILED %s: %s, not %s" % [fact, actual, expected])


func _until(condition: Callable) -> void:
	while not condition.call():
		await get_tree().process_frame


func _until_heard(player: Player, event: String) -> void:
	await _until(func() -> bool: return event in player.heard)


## Adds a game whose peer is started with [param method]. Each begins at another gateway.
func _add_player(method: String, arguments := [], client: ConnServerClient = null) -> Player:
	_gateways = _gateways.slice(1) + _gateways.slice(0, 1)
	var peer := ConnServerPeer.new(client) if client else ConnServerPeer.new(_gateways)
	peer.callv(method, arguments)
	return _add_game(peer)


func _add_game(peer: MultiplayerPeer) -> Player:
	var player := Player.new()
	add_child(player)
	player.api.multiplayer_peer = peer
	return player


func _log_in(user: String) -> ConnServerClient:
	var client := ConnServerClient.new()
	client.gateways = _gateways
	add_child(client)
	await client.open(user)
	return client
