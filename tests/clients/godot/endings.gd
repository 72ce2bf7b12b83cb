extends RefCounted
## How rooms end that the game holds no reference to.

var _heard: Array[String] = []


func run() -> Dictionary:
	var client := ConnServerClient.new()
	_add_room(client, "duel")
	_add_room(client, "lobby")
	_close_room(client, "duel")
	client._session.emit_deferred()
	client._session.end("kicked", "")
	client._session.emit_deferred()
	client.free()
	return {left = _heard}


func _add_room(client: ConnServerClient, room_name: String) -> void:
	var room := ConnServerRoom.new(room_name, client, client._session.deferred)
	room.left.connect(func(why: String) -> void: _heard.append(why))
	client._session.rooms[room_name] = room


func _close_room(client: ConnServerClient, room_name: String) -> void:
	var room: ConnServerRoom = client._session.rooms[room_name]
	room._end("closed")
	client._session._complete_joins(room)
