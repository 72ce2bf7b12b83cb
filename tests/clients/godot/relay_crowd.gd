extends Node
## Eight peers with default synchronizers at 144 frames per second; see crowd.py.
##
## The arguments are a gateway or "enet", who moves the pawns ("players" or "host"), the number of
## frames, and "lockstep" or "timed". The last line of the output is the result.

const PEERS := 8
const FPS := 144
const MAX_LAG := 2  # in datagrams
const CLIENT_BYTES_PER_S := 49152  # enough only if a client's copies are compressed

var _server := OS.get_cmdline_user_args()[0]
var _is_host_authority := OS.get_cmdline_user_args()[1] == "host"
var _frames := int(OS.get_cmdline_user_args()[2])
var _is_timed := OS.get_cmdline_user_args()[3] == "timed"
var _games: Array[Game] = []


func _ready() -> void:
	Engine.max_fps = FPS
	get_tree().multiplayer_poll = false
	seed(1)
	for index in PEERS:
		await _add_game()
	await _play(FPS)
	for game in _games:
		game.is_counted = true
		game.cpu_ns = 0
	await _play(_frames)
	var result := {host_ms = _games[0].cpu_ns / 1e6 / _frames, client_ms = _games[1].cpu_ns / 1e6 / _frames}
	for game in _games:
		game.is_counted = false
	await _play(FPS)
	var updates := 0.0
	for game in _games:
		updates += game.updates
	result.delivered = updates / (_frames * PEERS * (PEERS - 1))
	print(JSON.stringify(result))
	get_tree().quit()


## Players join one by one, so that the engine numbers each one's updates differently.
func _add_game() -> void:
	var game := Game.new()
	add_child(game)
	var peer := _enet_peer() if _server == "enet" else _relay_peer()
	game.multiplayer.multiplayer_peer = peer
	_games.append(game)
	while not game.has_entered():
		await _play(1)
	if not _is_timed and game != _games[0]:
		game.endpoint()._client._link.relay_bytes_per_s = CLIENT_BYTES_PER_S
	await _play(randi_range(10, 30))
	_games[0].spawner.spawn(1 if _is_host_authority else peer.get_unique_id())


func _enet_peer() -> MultiplayerPeer:
	var peer := ENetMultiplayerPeer.new()
	peer.set_bind_ip("127.0.0.1")
	if _games:
		peer.create_client("127.0.0.1", _games[0].multiplayer.multiplayer_peer.host.get_local_port())
	else:
		peer.create_server(0)
	# ENet would take this process's slow frames for congestion, and drop packets.
	peer.peer_connected.connect(_disable_throttle.bind(peer.get_instance_id()))
	return peer


func _disable_throttle(id: int, instance: int) -> void:
	instance_from_id(instance).get_peer(id).throttle_configure(5000, 32, 0)


func _relay_peer() -> MultiplayerPeer:
	var peer := ConnServerPeer.new(_server)
	if _games:
		peer.create_client(_games[0].multiplayer.multiplayer_peer.invitation)
	else:
		peer.create_server()
	return peer


func _play(frames: int) -> void:
	for frame in frames:
		await get_tree().process_frame
		for game in _games:
			game.move_pawns()
			if _is_timed and game in _games.slice(0, 2):
				_time(game)
			else:
				game.run_network()
		if not _is_timed:
			_await_server()


func _time(game: Game) -> void:
	var first := _cpu_ns()
	var began := _cpu_ns()
	var overhead := began - first
	game.run_network()
	game.cpu_ns += _cpu_ns() - began - overhead


func _cpu_ns() -> int:
	OS.delay_usec(1)  # Linux updates the figure when the thread sleeps
	return int(FileAccess.open("/proc/thread-self/schedstat", FileAccess.READ).get_line().get_slice(" ", 0))


## Keeps the frame from ending, and so the peers' clocks from advancing, while the server is behind.
func _await_server() -> void:
	for game: Game in _games.slice(1):
		if game.has_entered():
			_await_datagrams(game, _games[0])
			_await_datagrams(_games[0], game)


func _await_datagrams(sender: Game, receiver: Game) -> void:
	var outgoing: RefCounted = sender.endpoint()._streams[receiver.multiplayer.get_unique_id()]
	var incoming: RefCounted = receiver.endpoint()._streams[sender.multiplayer.get_unique_id()]
	while incoming._received_serial and outgoing._serial - incoming._received_serial > MAX_LAG:
		OS.delay_msec(1)
		receiver.endpoint()._client._link.step()


class Pawn:
	extends Node3D

	var velocity := Vector3.ZERO
	var is_counted := false


class Game:
	extends Node

	var spawner := MultiplayerSpawner.new()
	var is_counted := false
	var updates := 0
	var cpu_ns := 0

	func _ready() -> void:
		get_tree().set_multiplayer(SceneMultiplayer.new(), get_path())
		spawner.name = "Spawner"
		spawner.spawn_function = _create_pawn
		add_child(spawner)
		spawner.spawn_path = ^".."

	func endpoint() -> Node:
		return multiplayer.multiplayer_peer.get("_endpoint")

	func has_entered() -> bool:
		if multiplayer.is_server():
			return multiplayer.multiplayer_peer.get("invitation") != ""
		return 1 in multiplayer.get_peers()

	## Changes all nine numbers of each pawn that this peer controls.
	func move_pawns() -> void:
		for pawn: Pawn in get_children().slice(1):
			if pawn.is_multiplayer_authority():
				pawn.velocity += 0.2 * _random_vector()
				pawn.position += pawn.velocity / FPS
				pawn.rotation += 0.02 * _random_vector()
				pawn.is_counted = is_counted

	## Does all of one frame's networking, in the engine's order.
	func run_network() -> void:
		multiplayer.poll()
		if endpoint():
			for node: Node in [endpoint()._client, endpoint()]:
				node.set_process(false)
				node._process(1.0 / FPS)

	func _random_vector() -> Vector3:
		return Vector3(randfn(0, 1), randfn(0, 1), randfn(0, 1))

	func _create_pawn(authority: int) -> Node:
		var pawn := Pawn.new()
		var synchronizer := MultiplayerSynchronizer.new()
		synchronizer.name = "Synchronizer"
		synchronizer.replication_config = SceneReplicationConfig.new()
		for property: NodePath in [^".:position", ^".:rotation", ^".:velocity", ^".:is_counted"]:
			synchronizer.replication_config.add_property(property)
		synchronizer.synchronized.connect(func() -> void: updates += int(pawn.is_counted))
		pawn.add_child(synchronizer)
		pawn.set_multiplayer_authority(authority)
		return pawn
