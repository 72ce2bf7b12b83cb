extends "relay_scenario.gd"
## Games that only poll, as while they load a level. Frames pass only at an `await`.

const PATIENCE_MS := 60000


func _ready() -> void:
	var client := await _log_in("polly")
	var mode := str(randi())
	var host := _add_player("find_match", [mode])
	_poll_until("polling hosts a match", [host], host.has_entered)
	var guest := _join_twice(host, mode, client)
	await get_tree().create_timer(0.1).timeout  # timers run between the nodes and the engine's next poll
	_send_with_one_poll(host, guest)
	await _send_from_physics(host)
	print("done")


func _poll_until(fact: String, players: Array[Player], condition: Callable) -> void:
	var deadline := Time.get_ticks_msec() + PATIENCE_MS
	while not condition.call() and Time.get_ticks_msec() < deadline:
		OS.delay_msec(2)
		for player in players:
			player.api.poll()
	_check(fact, condition.call(), true)


func _join_twice(host: Player, mode: String, client: ConnServerClient) -> Player:
	var first := _add_player("find_match", [mode], client)
	_poll_until("polling connects", [host, first], first.has_entered)
	first.api.multiplayer_peer.close()
	var second := _add_player("find_match", [mode], client)
	_poll_until("polling leaves and connects again", [host, second], second.has_entered)
	var level := Crypto.new().generate_random_bytes(70_000)
	host.upload.rpc(level)
	_poll_until("polling sends", [host, second], func() -> bool: return str(hash(level)) in second.heard)
	return second


func _send_with_one_poll(host: Player, guest: Player) -> void:
	for text: String in ["loading", "still loading"]:
		host.note.rpc(text)
		host.api.poll()
		_poll_until("one poll sends", [guest], func() -> bool: return text in guest.heard)


func _send_from_physics(host: Player) -> void:
	await get_tree().create_timer(0.1).timeout
	await get_tree().physics_frame
	var inputs: RefCounted = host.api.multiplayer_peer._endpoint.membership.room._inputs
	var sent: int = inputs.number
	host.note.rpc("moved")
	await get_tree().process_frame
	_check("the engine's own poll adds no message", inputs.number, sent)
