extends RefCounted
## Expands the compact state updates of one connection into room.shared messages; see
## docs/reference/protocol.md, "Compact state updates".

const MessagePack := preload("message_pack.gd")
const TIME_RANGE_MS := 1 << 32  # an update's timestamp is in milliseconds, modulo this

var _reader := MessagePack.new()
var _tables := {}  # room number → name number → name; name 0 is the room's
var _reference_s := Time.get_unix_time_from_system()  # within 24 days of the updates' timestamps
var _is_valid := true


## Whether a frame is a compact update: a short MessagePack list, which no JSON text starts like.
static func is_compact(frame: PackedByteArray) -> bool:
	return frame.size() > 0 and frame[0] >> 4 == 9


## Takes the server's time from an ordinary message, because the local clock can be far off.
func observe(message: Dictionary) -> void:
	if message.get("t") is float and message.get("msg") == "room.shared":
		_reference_s = message.t


## Returns the equivalent message, with its number in "#"; empty if the frame is invalid.
func decode(frame: PackedByteArray) -> Dictionary:
	var items: Array = _reader.read(frame)
	if not _reader.is_valid or items.size() < 4:
		return {}
	var message := {"#": items[0], "msg": "room.shared"}
	if items.size() > 4 and items[-1] is int:
		message.ack = float(items.pop_back())
	var names := _table(items[1], items[5] if items.size() > 5 else {})
	var wraps := roundi((_reference_s * 1000 - items[2]) / TIME_RANGE_MS)
	_reference_s = (items[2] + wraps * TIME_RANGE_MS) / 1000.0
	_is_valid = true
	message.room = _name(0, names)
	message.t = _reference_s
	message["set"] = _with_names(items[3], names)
	if items.size() > 4:
		message.gone = items[4].map(func(path: Array) -> Array: return path.map(_name.bind(names)))
	return message if _is_valid else {}


## The names of a room, after adding the new ones.
func _table(room: int, new_names: Dictionary) -> Dictionary:
	if 0 in new_names:
		for number: int in _tables.keys():
			if _tables[number][0] == new_names[0]:
				_tables.erase(number)
		_tables[room] = {}
	var names: Dictionary = _tables.get(room, {})
	names.merge(new_names, true)
	return names


func _name(number: Variant, names: Dictionary) -> String:
	if not number in names:
		_is_valid = false
	return names.get(number, "")


## The value as Godot's JSON parser would have delivered it, in which every number is a float.
func _with_names(value: Variant, names: Dictionary) -> Variant:
	match typeof(value):
		TYPE_INT:
			return float(value)
		TYPE_DICTIONARY:
			var named := {}
			for number: Variant in value:
				named[_name(number, names)] = _with_names(value[number], names)
			return named
		TYPE_ARRAY:
			return value.map(_with_names.bind(names))
	return value
