extends SceneTree
## Applies the messages in a file, and prints what a listener is told.


func _init() -> void:
	var deferred: Array[Callable] = []
	var state := ConnServerShared.new(deferred)
	state.on("log", _print_change)
	for line in FileAccess.get_file_as_string("res://messages.txt").split("\n"):
		state._change(JSON.parse_string(line))
		while deferred:
			deferred.pop_front().call()


func _print_change(_key: Variant, value: Variant, old: Variant) -> void:
	print(JSON.stringify([old, value]))
