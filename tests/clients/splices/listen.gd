extends SceneTree
## Applies the messages in a file; see test_splices.py.


func _init() -> void:
	var deferred: Array[Callable] = []
	var state := ConnServerShared.new(deferred)
	var changes := []
	var keep := func(key: Variant, value: Variant, old: Variant) -> void:
		changes.append([key, old, value])
	state.on("log", keep)
	state.on("bags", keep)
	for line in FileAccess.get_file_as_string("res://messages.txt").split("\n"):
		state._change(JSON.parse_string(line))
		while deferred:
			deferred.pop_front().call()
	var shares_items := is_same(changes[2][1][9], changes[2][2][9])
	for change: Array in changes:
		print(JSON.stringify(change))
		if change[0] != null:
			continue
		var first: Dictionary = change[2][0]
		if not (first.is_read_only() and first.tags.is_read_only()):
			first.tags.append("modified")
		change[2].reverse()
	print(JSON.stringify([state.shared, shares_items]))
