extends "relay_scenario.gd"
## Private and public matches from their start to their end.

const RPCS := 400  # per player; far more than the events that a session keeps


func _ready() -> void:
	Engine.max_fps = 60
	await _play_private_match()
	await _play_public_matches()
	await _kick_from_public_match(null)
	await _kick_from_public_match(await _log_in("dee"))
	print("done")


func _refusal(code: String) -> String:
	var player := _add_player("create_client", [code])
	await _until_heard(player, "connection_failed")
	return player.api.multiplayer_peer.error


func _play_private_match() -> void:
	var host := _add_player("create_server", [2])
	_check("the host is the server at once", host.api.is_server(), true)
	var ball: Node2D = host.spawner.spawn("Ball")
	var code: String = await host.api.multiplayer_peer.hosting
	_check("a wrong code", await _refusal("AAAAAA"), "no_room")
	var client := await _log_in("ann")
	var ann := _add_player("create_client", [code], client)
	var ann_id := ann.api.get_unique_id()
	var bob := _add_player("create_client", [code])
	await _until(func() -> bool: return ann.has_node("Ball") and bob.has_node("Ball"))
	await _until(func() -> bool: return ann.api.get_peers().size() == 2)
	_check("the host knows its players", host.api.multiplayer_peer.get_player(ann_id), "ann")
	_check("a full match", await _refusal(code), "full")

	await _count_through_faults([host, ann, bob], client)
	ball.position.x = 7
	await _until(func() -> bool: return bob.get_node("Ball").position.x == 7)

	var level := Crypto.new().generate_random_bytes(70_000)
	host.upload.rpc(level)
	host.note.rpc("meanwhile")
	await _until_heard(bob, str(hash(level)))
	_check("channels are independent", bob.heard, ["connected_to_server", "meanwhile", str(hash(level))])
	await _until_heard(ann, str(hash(level)))

	host.note.rpc_id(ann_id, "cheater")
	host.api.multiplayer_peer.disconnect_peer(ann_id)
	await _until_heard(ann, "server_disconnected")
	_check("a kick follows its reason", ann.heard.slice(-3), ["cheater", "left 1", "server_disconnected"])
	await _until_heard(bob, "left %d" % ann_id)
	_check("a departed player is known", bob.api.multiplayer_peer.get_player(ann_id), "ann")

	host.api.refuse_new_connections = true
	_check("a locked match", await _refusal(code) in ["locked", "removed"], true)
	host.note.rpc("goodbye")
	host.api.multiplayer_peer = null
	await _until_heard(bob, "server_disconnected")
	_check("a freed host ends the match", bob.heard.slice(-3), ["goodbye", "left 1", "server_disconnected"])
	_check("the reason", bob.api.multiplayer_peer.error, "closed")


func _count_through_faults(players: Array[Player], client: ConnServerClient) -> void:
	print("counting")  # the test kills a node now
	for number in RPCS:
		for player in players:
			player.count.rpc(number)
		if number == 1:
			client._link._lost("a test", 0, 3000)
		await get_tree().process_frame
	for player in players:
		for sender in player.api.get_peers():
			await _until(func() -> bool: return RPCS - 1 in player.numbers.get(sender, []))
		_check("once and in order", player.numbers.values(), [range(RPCS), range(RPCS)])


func _play_public_matches() -> void:
	var mode := str(randi())
	var host := _add_player("find_match", [mode], await _log_in("host"))
	await host.api.multiplayer_peer.hosting
	_check("the first to search hosts", host.api.get_unique_id(), 1)
	var client := await _log_in("cy")
	var first := _add_player("find_match", [mode], client)
	await _until_heard(first, "connected_to_server")
	var first_id := first.api.get_unique_id()
	first.note.rpc_id(1, "back soon")
	first.api.multiplayer_peer.close()
	var second := _add_player("find_match", [mode], client)
	await _until_heard(second, "connected_to_server")
	_check("a player leaves and returns", host.heard, ["back soon", "left %d" % first_id])

	var restarted := _add_player("find_match", [mode], await _log_in("host"))
	await restarted.api.multiplayer_peer.hosting
	await _until_heard(second, "server_disconnected")
	print("a restarted host gets a new match")

	var third := _add_player("find_match", [mode], client)
	await _until_heard(third, "connected_to_server")
	restarted.api.multiplayer_peer._endpoint._uplink = null
	third.api.multiplayer_peer._endpoint.timeout_ms = 1000
	await _until_heard(third, "server_disconnected")
	_check("a frozen host", third.api.multiplayer_peer.error, "timeout")
	await _until(func() -> bool: return get_tree().root.get_child_count() == 1 and not client.get_children())


## Without a client, the kicked player returns as a new anonymous user.
func _kick_from_public_match(client: ConnServerClient) -> void:
	var mode := str(randi())
	var host := _add_player("find_match", [mode])
	await host.api.multiplayer_peer.hosting
	var slow := _add_player("find_match", [mode], client)
	await _until_heard(slow, "connected_to_server")
	host.api.multiplayer_peer._endpoint._drop(slow.api.get_unique_id(), "timeout", "")
	await _until_heard(slow, "server_disconnected")
	var kicked := _add_player("find_match", [mode], client)
	await _until(kicked.has_entered)
	_check("a player returns after a timeout", kicked.api.is_server(), false)
	host.note.rpc("goodbye")
	host.api.multiplayer_peer.disconnect_peer(kicked.api.get_unique_id())
	await _until_heard(kicked, "goodbye")
	kicked.api.multiplayer_peer.close()
	var again := _add_player("find_match", [mode], client)
	await _until(again.has_entered)
	_check("a kicked player gets another match", again.api.is_server(), true)
