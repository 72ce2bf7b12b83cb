extends "relay_scenario.gd"
## Peers of today's addon and of a released one, whose classes the test has renamed, in one match.

const RPCS := 50


func _ready() -> void:
	Engine.max_fps = 60
	var released: GDScript = load("res://addons/released/peer.gd")
	await _play([released, released, ConnServerPeer])
	await _play([ConnServerPeer, released, ConnServerPeer])
	print("done")


func _play(addons: Array) -> void:
	var mode := str(randi())
	var players: Array[Player] = []
	for addon: GDScript in addons:
		players.append(await _find_match(addon, mode))
	var host := players[0]
	for player in players:
		await _until(func() -> bool: return player.api.get_peers().size() == 2)
	var level := Crypto.new().generate_random_bytes(20_000)
	for player in players:
		for number in RPCS:
			player.count.rpc(number)
		player.upload.rpc(level)
	for player in players:
		await _until(func() -> bool: return player.heard.count(str(hash(level))) == 2)
		_check("once and in order", player.numbers.values(), [range(RPCS), range(RPCS)])

	var ball: Node2D = host.spawner.spawn("Ball")
	for player: Player in players.slice(1):
		await _until(player.has_node.bind("Ball"))
		ball.position.x += 1
		await _until(func() -> bool: return player.get_node("Ball").position == ball.position)
	for player: Player in players.slice(1):
		host.api.multiplayer_peer.disconnect_peer(player.api.get_unique_id())
		await _until_heard(player, "server_disconnected")
		_check("a kick", player.api.multiplayer_peer.error, "removed")
	var again := await _find_match(ConnServerPeer, mode)
	print("barred" if again.api.is_server() else "matched back")


func _find_match(addon: GDScript, mode: String) -> Player:
	var peer: MultiplayerPeer = addon.new(_gateways)
	peer.find_match(mode)
	var player := _add_game(peer)
	await _until(func() -> bool: return player.has_entered() or peer.error)
	_check("a match is found", peer.error, "")
	return player
