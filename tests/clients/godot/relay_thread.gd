extends SceneTree
## Polls a peer from a thread.


func _initialize() -> void:
	quit()
	var peer := ConnServerPeer.new()
	peer._events.append([ConnServerPeer.Endpoint.Event.HOSTING, "K7QX2M"])
	var thread := Thread.new()
	thread.start(peer.poll)
	thread.wait_to_finish()
	var from_thread := peer.invitation
	peer.poll()
	print([from_thread, peer.invitation])
