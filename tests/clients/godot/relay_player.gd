extends Node
## An ordinary high-level multiplayer game. Each has its own MultiplayerAPI, so that one engine runs several.

var api := SceneMultiplayer.new()
var spawner := MultiplayerSpawner.new()
## The signals of the API, and the notes of other peers.
var heard := []
## By sender.
var numbers := {}


func _enter_tree() -> void:
	get_tree().set_multiplayer(api, get_path())


func _ready() -> void:
	for event in ["connected_to_server", "connection_failed", "server_disconnected"]:
		api.connect(event, func() -> void: heard.append(event))
	api.peer_disconnected.connect(func(id: int) -> void: heard.append("left %d" % id))
	spawner.name = "Spawner"
	spawner.spawn_function = _create_ball
	add_child(spawner)
	spawner.spawn_path = ^".."


func has_entered() -> bool:
	return api.multiplayer_peer.get_connection_status() == MultiplayerPeer.CONNECTION_CONNECTED


func _create_ball(ball_name: String) -> Node:
	var ball := Node2D.new()
	ball.name = ball_name
	var synchronizer := MultiplayerSynchronizer.new()
	synchronizer.name = "Synchronizer"
	synchronizer.replication_config = SceneReplicationConfig.new()
	synchronizer.replication_config.add_property(^".:position")
	ball.add_child(synchronizer)
	return ball


@rpc("any_peer", "reliable")
func count(number: int) -> void:
	numbers.get_or_add(api.get_remote_sender_id(), []).append(number)


@rpc("any_peer", "reliable")
func note(text: String) -> void:
	heard.append(text)


@rpc("any_peer", "call_remote", "reliable", 3)
func upload(data: PackedByteArray) -> void:
	heard.append(str(hash(data)))
