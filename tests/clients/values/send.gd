extends SceneTree
## See test_values.py.

var _room: ConnServerRoom
var _told: Variant


func _initialize() -> void:
	_run.call_deferred()


func _note(name: String, value: Variant) -> ConnServerReply:
	return await _room.call_method("mirror.call", {name = name, value = value})


func _run() -> void:
	var typed: Array[int] = [1, 2]
	var cases := {
		list = [1, "a", null, true], largest = 9007199254740991, large = 1e21, sum = 0.1 + 0.2,
		tiny = -PI / pow(2, 100), typed = typed, name = &"a", int_keys = {1: 2}, name_keys = {&"a": 2},
		bytes = PackedByteArray([1, 2]), ints = PackedInt64Array([1, 2]), texts = PackedStringArray(["a"]),
		floats = PackedFloat32Array([0.5]), whole = 1e16, huge = 9007199254740993, nan = NAN,
		infinity = PackedFloat64Array([INF]), vector = Vector2.ONE, vector3 = Vector3i.ONE, color = Color.RED,
		colors = PackedColorArray([Color.RED]), path = ^"a", object = RefCounted.new(),
		vector_keys = {Vector2i.ONE: 1}, float_keys = {0.5: 1}, null_keys = {null: 1}, same_keys = {1: 1, "1": 2},
	}
	var client := ConnServerClient.new()
	client.gateways = [OS.get_cmdline_user_args()[0]]
	root.add_child(client)
	client.event_received.connect(func(_event: String, fields: Dictionary, _number: int) -> void: _told = fields.maps)
	await client.open("godot")
	_room = await client.join("mirror:godot")
	for name: String in cases:
		if (await _note(name, cases[name])).error:
			await _note(name, "refused")
		_room.input("mirror.input", {name = name, value = cases[name]})
	for name: String in ["msg", "id", "room"]:
		if (await _room.call_method("mirror.call", {"name": name, name: "mine"})).error:
			await _note(name, "refused")
	var results := []
	for index in int((await _room.call_method("mirror.fill")).result.result):
		results.append((await _room.call_method("mirror.get", {index = index})).result)
	await _note("results", results)
	_room.input("mirror.input", {name = "end"})
	while not (_told and _room.shared.is_done and _room.shared.fast):
		await process_frame
	await _note("event", _told)
	await _note("state", _room.shared.kept)
	await _note("fast", _room.shared.fast.maps)
	quit()
