extends Node
## Times reliable RPCs for relay.py. The arguments are a gateway, and the seconds for each transport.


func _ready() -> void:
	Engine.max_fps = 60
	var enet_host := ENetMultiplayerPeer.new()
	enet_host.set_bind_ip("127.0.0.1")
	enet_host.create_server(0)
	var enet_client := ENetMultiplayerPeer.new()
	enet_client.create_client("127.0.0.1", enet_host.host.get_local_port())
	var enet_game := _add_game(enet_client)
	_add_game(enet_host)
	await _measure("ENet", enet_game)

	var host := ConnServerPeer.new(OS.get_cmdline_user_args()[0])
	host.create_server()
	_add_game(host)
	var client := ConnServerPeer.new(OS.get_cmdline_user_args()[0])
	client.create_client(await host.hosting)
	await _measure("the relay", _add_game(client))
	get_tree().quit()


func _add_game(peer: MultiplayerPeer) -> Game:
	var game := Game.new()
	add_child(game)
	get_tree().set_multiplayer(SceneMultiplayer.new(), game.get_path())
	game.multiplayer.multiplayer_peer = peer
	return game


func _measure(transport: String, game: Game) -> void:
	await game.multiplayer.connected_to_server
	var times_ms := []
	var until := Time.get_ticks_msec() + 1000 * int(OS.get_cmdline_user_args()[1])
	while Time.get_ticks_msec() < until:
		await get_tree().process_frame
		var began := Time.get_ticks_usec()
		game.ping.rpc_id(1)
		await game.answered
		times_ms.append((Time.get_ticks_usec() - began) / 1000.0)
	times_ms.sort()
	var median: float = times_ms[times_ms.size() >> 1]
	print("RPC round trip over %s: median %.1f ms, at most %.1f ms" % [transport, median, times_ms[-1]])


class Game:
	extends Node

	signal answered

	@rpc("any_peer", "reliable")
	func ping() -> void:
		pong.rpc_id(multiplayer.get_remote_sender_id())

	@rpc("reliable")
	func pong() -> void:
		answered.emit()
